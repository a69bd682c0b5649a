{{/* The configs that depend on the number of brokers, as YAML, unless `config` overrides them. */}}
{{- define "thalweg.replicationConfigs" -}}
{{- $replicas := min 3 .Values.replicas -}}
{{- $minIsr := eq $replicas 3 | ternary 2 1 -}}
{{- $defaults := dict
  "default.replication.factor" $replicas
  "offsets.topic.replication.factor" $replicas
  "transaction.state.log.replication.factor" $replicas
  "share.coordinator.state.topic.replication.factor" $replicas
  "min.insync.replicas" $minIsr
  "transaction.state.log.min.isr" $minIsr
  "share.coordinator.state.topic.min.isr" $minIsr
-}}
{{- range $key, $default := $defaults }}
{{ $key }}: {{ dig $key $default $.Values.config | toJson }}
{{- end }}
{{- end }}

{{/* A node's server.properties. Takes a list of the root context and the node's ID. */}}
{{- define "thalweg.nodeConfig" -}}
{{- $root := first . -}}
{{- $id := last . | int -}}
{{- $values := $root.Values -}}
{{- $domain := include "thalweg.nodeDomain" $root -}}

{{- $pools := include "thalweg.pools" $root | fromYaml -}}
{{- $controllerPool := $pools.controller | default $pools.broker -}}
{{- $firstController := int $controllerPool.firstId -}}
{{- $controllerIds := untilStep $firstController (add $firstController $values.controllers | int) 1 -}}
{{- $isBroker := lt $id (int $values.replicas) -}}
{{- $host := printf "%s-%d.%s" ($isBroker | ternary $pools.broker $controllerPool).name $id $domain -}}

{{- $roles := list -}}
{{- $listeners := list -}}
{{- $advertised := list -}}
{{- if $isBroker -}}
  {{- $roles = append $roles "broker" -}}
  {{- $listeners = list "CLIENT://:9092" "INTERNAL://:9094" -}}
  {{- $advertised = list (printf "CLIENT://%s:9092" $host) (printf "INTERNAL://%s:9094" $host) -}}
{{- end -}}
{{- if has $id $controllerIds -}}
  {{- $roles = append $roles "controller" -}}
  {{- $listeners = append $listeners "CONTROLLER://:9093" -}}
  {{- $advertised = append $advertised (printf "CONTROLLER://%s:9093" $host) -}}
{{- end -}}
{{- if and $isBroker (ne $values.external.type "None") -}}
  {{- $listeners = append $listeners "EXTERNAL://:9095" -}}
  {{- $advertised = append $advertised (printf "EXTERNAL://%s" (include "thalweg.externalAddress" .)) -}}
{{- end -}}

{{- $controllers := list -}}
{{- range $controllerIds -}}
  {{- $controllers = append $controllers (printf "%s-%d.%s:9093" $controllerPool.name . $domain) -}}
{{- end -}}
{{- $superUsers := concat (list $values.tls.subject $values.auth.admin) $values.auth.superUsers -}}

{{/* A mirror can send whatever the providers resolve to its source, so they must not reach the nodes' private key or
     the administrator's password. */}}
{{- $variables := list "NODE_ID" -}}
{{- range $values.env }}{{ $variables = append $variables (regexQuoteMeta .name) }}{{ end -}}
{{- $directories := list "/run/thalweg" -}}
{{- range $values.extraVolumeMounts }}{{ $directories = append $directories .mountPath }}{{ end -}}

{{/* The nodes authenticate to each other with their certificate, so that the quorum can form before any SCRAM user
     exists. Only the metrics port, which the kubelet and Prometheus must reach, requires no authentication. */}}
{{- $fixed := dict
  "node.id" $id
  "process.roles" (join "," $roles)
  "log.dirs" "/var/lib/thalweg/data"
  "listeners" (join "," $listeners)
  "advertised.listeners" (join "," $advertised)
  "listener.security.protocol.map" "CLIENT:SASL_SSL,EXTERNAL:SASL_SSL,INTERNAL:SSL,CONTROLLER:SSL"
  "controller.listener.names" "CONTROLLER"
  "controller.quorum.bootstrap.servers" (join "," $controllers)
  "controller.quorum.auto.join.enable" true
  "listener.name.controller.ssl.client.auth" "required"
  "ssl.allow.san.changes" true
  "ssl.keystore.type" "PEM"
  "ssl.keystore.location" "/etc/thalweg/tls/tls-combined.pem"
  "ssl.truststore.type" "PEM"
  "ssl.truststore.location" "/etc/thalweg/tls/ca.crt"
  "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
  "super.users" (printf "User:%s" (join ";User:" $superUsers))
  "thalweg.certificate.only.users" (printf "User:%s" $values.tls.subject)
  "config.providers" "env,dir"
  "config.providers.env.class" "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
  "config.providers.dir.class" "org.apache.kafka.common.config.provider.DirectoryConfigProvider"
  "thalweg.metrics.listen" ":9404"
  "thalweg.insecure.metrics" true
-}}
{{- $serviceConfigs := dict
  "console" "thalweg.console.listen"
  "registry" "thalweg.schema.registry.listen"
  "rest-proxy" "thalweg.rest.proxy.listen"
  "sql" "thalweg.sql.listen"
  "postgres" "thalweg.sql.postgres.listen"
-}}
{{- if $isBroker -}}
  {{- $_ := set $fixed "inter.broker.listener.name" "INTERNAL" -}}
  {{- $_ := set $fixed "listener.name.internal.ssl.client.auth" "required" -}}
  {{- if $values.rack.enabled }}{{ $_ := set $fixed "broker.rack" "${dir:/run/thalweg:rack}" }}{{ end -}}
  {{- range $service, $port := include "thalweg.servicePorts" $root | fromYaml -}}
    {{- $scheme := eq $service "postgres" | ternary "" "https://" -}}
    {{- $_ := set $fixed (get $serviceConfigs $service) (printf "%s:%v" $scheme $port) -}}
  {{- end -}}
{{- end -}}

{{- $configs := dict
  "sasl.enabled.mechanisms" "SCRAM-SHA-512,SCRAM-SHA-256"
  "config.providers.env.param.allowlist.pattern" (join "|" $variables)
  "config.providers.dir.param.allowed.paths" (join "," $directories)
-}}
{{- $_ := merge $configs (include "thalweg.replicationConfigs" $root | fromYaml) -}}
{{- $reserved := list
  "broker.id" "log.dir" "metadata.log.dir" "controller.quorum.voters" "ssl.principal.mapping.rules"
-}}
{{- range $key, $value := $values.config -}}
  {{- if or (hasKey $fixed $key) (has $key $reserved) -}}
    {{- fail (printf "config: the chart sets %s or depends on its default: use the chart's other values" $key) -}}
  {{- end -}}

  {{- /* A node rejects the configs of a listener that it does not have. */ -}}
  {{- $isOfBrokerListener := regexMatch "^listener\\.name\\.(client|internal|external)\\." $key -}}
  {{- if or $isBroker (not $isOfBrokerListener) }}{{ $_ := set $configs $key $value }}{{ end -}}
{{- end -}}
{{- range $key, $value := $fixed }}{{ $_ := set $configs $key $value }}{{ end -}}
{{- range $key, $value := $configs -}}
  {{- $text := toJson $value -}}
  {{- if kindIs "string" $value }}{{ $text = $value | replace "\\" "\\\\" | replace "\n" "\\n" }}{{ end -}}
{{ $key }}={{ $text }}
{{ end -}}
{{- end }}
