name: Feature request
description: Propose a change, or request a Kafka feature that Thalweg lacks.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What are you trying to do?
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: What would help?
      description: If Apache Kafka has this feature, name the KIP or config.
