name: shop
profile: thalweg
flags:
  send_anonymous_usage_stats: false
