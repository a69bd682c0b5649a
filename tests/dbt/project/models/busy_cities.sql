{{ config(materialized='materialized_view') }}

select city, total from {{ ref('revenue') }} where sales > 1
