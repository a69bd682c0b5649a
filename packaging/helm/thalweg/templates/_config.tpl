{{/* A node's server.properties. Takes a list of the root context and the node's ID. */}}
{{- define "thalweg.nodeConfig" -}}
{{- $root := first . }}{{ $id := last . }}{{ $values := $root.Values -}}
{{- $name := include "thalweg.name" $root }}{{ $domain := include "thalweg.nodeDomain" $root -}}
{{- $host := printf "%s-%d.%s" $name $id $domain -}}
{{- $isController := lt $id (int $values.controllers) -}}

{{- $listeners := list "CLIENT://:9092" "INTERNAL://:9094" -}}
{{- $advertised := list (printf "CLIENT://%s:9092" $host) (printf "INTERNAL://%s:9094" $host) -}}
{{- if $isController -}}
  {{- $listeners = append $listeners "CONTROLLER://:9093" -}}
  {{- $advertised = append $advertised (printf "CONTROLLER://%s:9093" $host) -}}
{{- end -}}
{{- if ne $values.external.type "None" -}}
  {{- $listeners = append $listeners "EXTERNAL://:9095" -}}
  {{- $advertised = append $advertised (printf "EXTERNAL://%s" (include "thalweg.externalAddress" .)) -}}
{{- end -}}
{{- $controllers := list -}}
{{- range until (int $values.controllers) -}}
  {{- $controllers = append $controllers (printf "%s-%d.%s:9093" $name . $domain) -}}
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
  "process.roles" ($isController | ternary "broker,controller" "broker")
  "log.dirs" "/var/lib/thalweg/data"
  "listeners" (join "," $listeners)
  "advertised.listeners" (join "," $advertised)
  "listener.security.protocol.map" "CLIENT:SASL_SSL,EXTERNAL:SASL_SSL,INTERNAL:SSL,CONTROLLER:SSL"
  "inter.broker.listener.name" "INTERNAL"
  "controller.listener.names" "CONTROLLER"
  "controller.quorum.bootstrap.servers" (join "," $controllers)
  "controller.quorum.auto.join.enable" true
  "listener.name.internal.ssl.client.auth" "required"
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
{{- if $values.rack.enabled }}{{ $_ := set $fixed "broker.rack" "${dir:/run/thalweg:rack}" }}{{ end -}}
{{- $serviceConfigs := dict
  "console" "thalweg.console.listen"
  "registry" "thalweg.schema.registry.listen"
  "rest-proxy" "thalweg.rest.proxy.listen"
  "sql" "thalweg.sql.listen"
  "postgres" "thalweg.sql.postgres.listen"
-}}
{{- range $service, $port := include "thalweg.servicePorts" $root | fromYaml -}}
  {{- $_ := set $fixed (get $serviceConfigs $service) (printf "%s:%v" (eq $service "postgres" | ternary "" "https://") $port) -}}
{{- end -}}

{{- $replicas := min 3 $values.replicas }}{{ $minIsr := eq $replicas 3 | ternary 2 1 -}}
{{- $configs := dict
  "default.replication.factor" $replicas
  "offsets.topic.replication.factor" $replicas
  "transaction.state.log.replication.factor" $replicas
  "share.coordinator.state.topic.replication.factor" $replicas
  "min.insync.replicas" $minIsr
  "transaction.state.log.min.isr" $minIsr
  "share.coordinator.state.topic.min.isr" $minIsr
  "sasl.enabled.mechanisms" "SCRAM-SHA-512,SCRAM-SHA-256"
  "config.providers.env.param.allowlist.pattern" (join "|" $variables)
  "config.providers.dir.param.allowed.paths" (join "," $directories)
-}}
{{- $reserved := list "broker.id" "log.dir" "metadata.log.dir" "controller.quorum.voters" "ssl.principal.mapping.rules" -}}
{{- range $key, $value := $values.config -}}
  {{- if or (hasKey $fixed $key) (has $key $reserved) -}}
    {{- fail (printf "config: the chart sets %s or depends on its default: remove it, and use the chart's other values" $key) -}}
  {{- end -}}
  {{- $_ := set $configs $key $value -}}
{{- end -}}
{{- range $key, $value := $fixed }}{{ $_ := set $configs $key $value }}{{ end -}}
{{- range $key, $value := $configs -}}
{{ $key }}={{ kindIs "string" $value | ternary (toString $value | replace "\\" "\\\\" | replace "\n" "\\n") (toJson $value) }}
{{ end -}}
{{- end }}
