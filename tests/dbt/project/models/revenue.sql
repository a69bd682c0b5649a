{{ config(materialized='materialized_view') }}

select c.city, count(*) as sales, sum(o.price) as total
from {{ ref('paid_orders') }} o
join {{ source('kafka', 'customers') }} c on o.customer = c.name
group by c.city
