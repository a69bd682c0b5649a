name: Bug report
description: Thalweg fails, or behaves differently from Apache Kafka or from its documentation.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Do not report a vulnerability here. Follow SECURITY.md instead. Remove passwords and keys from what you paste.
  - type: textarea
    id: behavior
    attributes:
      label: What happened, and what did you expect?
      description: If you know what Apache Kafka does in the same situation, include that too.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
    validations:
      required: true
  - type: input
    id: versions
    attributes:
      label: Versions
      description: The output of `thalweg --version` or the commit, and the name and version of your Kafka client.
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Configuration, logs and the output of `thalweg doctor`
      render: text
