{{ config(materialized=var('counts_as', 'materialized_view')) }}

select customer, count(*) as orders from {{ source('kafka', 'orders') }} group by customer
