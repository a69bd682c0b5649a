# The image that replaces apache/kafka, confluentinc/cp-kafka and bitnami/kafka in development and tests.
# `cargo xtask package` builds it without a container engine. To build it with Docker, run that command first, then:
#   docker build --tag thalweg-kafka --file packaging/container/kafka/Dockerfile target/package/kafka-image
FROM scratch
ARG TARGETARCH=amd64
COPY ${TARGETARCH} /
# Like the images that it replaces, this image lets its user change the start scripts: Testcontainers edits them.
RUN chown -R 1000:0 /etc/confluent /etc/kafka /home/appuser /mnt/shared /tmp/kafka-logs /tmp/kraft-combined-logs
RUN chown -R 1000:0 /bitnami /var/lib/kafka
USER 1000:1000
WORKDIR /home/appuser
ENV PATH=/usr/local/bin:/usr/bin:/bin:/opt/kafka/bin
# Allow listeners without authentication, as Kafka does. The node logs a warning that names them.
ENV KAFKA_THALWEG_INSECURE_LISTENERS=true
VOLUME /etc/kafka/secrets /mnt/shared/config /var/lib/kafka/data
EXPOSE 9092
CMD ["/etc/kafka/docker/run"]
