sources:
  - name: kafka
    schema: public
    tables:
      - name: orders
      - name: customers

models:
  - name: revenue
    columns:
      - name: city
        data_tests:
          - not_null
          - unique
          - accepted_values:
              arguments:
                values: [Ulm, Lagos]
  - name: paid_orders
    columns:
      - name: customer
        data_tests:
          - relationships:
              arguments:
                to: source('kafka', 'customers')
                field: name
