# A minimal image: the executables, glibc and MIT Kerberos. `cargo xtask package` builds the same image without a
# container engine. To build it with Docker, run that command first, then:
#   docker build --tag thalweg --file packaging/container/Dockerfile target/package/image
FROM scratch
ARG TARGETARCH=amd64
COPY ${TARGETARCH}/etc /etc
COPY ${TARGETARCH}/lib /lib
COPY ${TARGETARCH}/lib64 /lib64
COPY ${TARGETARCH}/usr /usr
COPY ${TARGETARCH}/var/lib/dpkg /var/lib/dpkg
COPY --chown=10001:10001 ${TARGETARCH}/var/lib/thalweg /var/lib/thalweg
USER 10001:10001
# `thalweg demo` needs a temporary directory, and no other directory is writable.
ENV TMPDIR=/var/lib/thalweg
VOLUME /var/lib/thalweg
EXPOSE 9092 9404
ENTRYPOINT ["/usr/bin/thalweg"]
# The node listens on the container's loopback interface until KAFKA_* variables configure its listeners.
CMD ["server", "--data", "/var/lib/thalweg"]
