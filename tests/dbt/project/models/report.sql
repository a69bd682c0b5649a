with cities as (select * from {{ ref('revenue') }})
select upper(city) as city, total from cities -- A comment can end a model.
