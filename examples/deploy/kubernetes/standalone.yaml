# One replica of an application with a standalone store.
# See docs/operations/deployment.md.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  serviceName: web
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: web
          image: example.com/web:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 512Mi}, limits: {memory: 512Mi}}
          env:
            - {name: SPINNEY_STORE, value: "dir:/data/store?serve=127.0.0.1:2379"}
            # With these limits, the store needs up to 256 MiB, which leaves as much for the application.
            - {name: SPINNEY_STORE_TREE_BYTES, value: 48M}
            - {name: SPINNEY_STORE_HISTORY_BYTES, value: 12M}
            - {name: SPINNEY_STORE_BUFFER_BYTES, value: 16M}
            - {name: MALLOC_ARENA_MAX, value: "1"}
          readinessProbe: {tcpSocket: {port: 8080}, timeoutSeconds: 5}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 15Gi}}}}
