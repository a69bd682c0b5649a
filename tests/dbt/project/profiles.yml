thalweg:
  target: dev
  outputs:
    dev:
      type: postgres
      host: 127.0.0.1
      port: "{{ env_var('THALWEG_POSTGRES_PORT') | as_number }}"
      user: dbt
      password: ""
      dbname: thalweg
      schema: public
      threads: 4
