{{ config(materialized=var('unsupported', 'view'), enabled=var('unsupported', '') != '') }}

select 1 as n
