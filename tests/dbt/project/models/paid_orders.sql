select * from {{ source('kafka', 'orders') }} where price > {{ var('min_price', 0) }}
