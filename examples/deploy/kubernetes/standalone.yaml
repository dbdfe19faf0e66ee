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
      securityContext: {fsGroup: 1000}
      containers:
        - name: web
          image: example.com/web:1
          env:
            - {name: SPINNEY_STORE, value: "dir:/data/store?serve=127.0.0.1:2379"}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 15Gi}}}}
