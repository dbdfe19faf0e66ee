# Three replicas of an application that form a cluster. The data lives only in the pods, so save backups.
# The pods wait for the Secret web-members and the ConfigMap web-first.
# The image needs no shell, because Kubernetes itself expands the variable IP in SPINNEY_STORE_LISTEN.
# See docs/operations/deployment.md.
apiVersion: v1
kind: Service
metadata: {name: web-members}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: web}, ports: [{port: 2380}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}   # the new pod first, and one at a time
  minReadySeconds: 10                                           # time to replace a voter that was killed
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      terminationGracePeriodSeconds: 30                         # for your requests, and then for `shutdown`
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor,
           labelSelector: {matchLabels: {app: web}}, matchLabelKeys: [pod-template-hash]}
      containers:
        - name: web
          image: example.com/web:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 512Mi}, limits: {memory: 512Mi}}
          env:
            - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: SPINNEY_STORE, value: "member:/data/store?join=web-members:2380&voters=3&leave_on_stop=true&serve=127.0.0.1:2379"}
            - {name: SPINNEY_STORE_LISTEN, value: "$(IP):2380"}   # with IPv6, "[$(IP)]:2380"
            - {name: SPINNEY_STORE_FOUNDER, valueFrom: {configMapKeyRef: {name: web-first, key: pod}}}
            - {name: SPINNEY_STORE_SECRET_FILE, value: /secret/secret}
            # With these limits, the store needs up to 256 MiB, which leaves as much for the application.
            - {name: SPINNEY_STORE_TREE_BYTES, value: 48M}
            - {name: SPINNEY_STORE_HISTORY_BYTES, value: 12M}
            - {name: SPINNEY_STORE_BUFFER_BYTES, value: 16M}
            - {name: MALLOC_ARENA_MAX, value: "1"}
          readinessProbe: {tcpSocket: {port: 8080}, timeoutSeconds: 5}
          volumeMounts: [{name: data, mountPath: /data}, {name: secret, mountPath: /secret}]
      volumes: [{name: data, emptyDir: {}}, {name: secret, secret: {secretName: web-members}}]
