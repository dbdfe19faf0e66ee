# Three servers, and the replicas of an application as their mirrors. It needs the Secrets spinney and web.
# See docs/operations/deployment.md.
apiVersion: v1
kind: Service
metadata: {name: spinney}
spec:
  clusterIP: None
  publishNotReadyAddresses: true                                # a server is ready only after it has found the others
  selector: {app: spinney}
  ports: [{name: clients, port: 2379}, {name: peers, port: 2380}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: spinney}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: spinney}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: spinney}
spec:
  serviceName: spinney
  replicas: 3
  podManagementPolicy: Parallel                                 # for the same reason
  selector: {matchLabels: {app: spinney}}
  template:
    metadata: {labels: {app: spinney}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor,
           labelSelector: {matchLabels: {app: spinney}}}
      containers:
        - name: spinney
          image: example.com/spinney:0.12
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 500m, memory: 512Mi}, limits: {memory: 512Mi}}
          env: [{name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}, {name: MALLOC_ARENA_MAX, value: "1"}]
          command: [spinney, serve, --name=$(NAME), --data-dir=/data/store, --peer-secret-file=/secret/secret,
            "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://$(NAME).spinney:2379",
            "--listen-peer-urls=http://0.0.0.0:2380", "--initial-advertise-peer-urls=http://$(NAME).spinney:2380",
            --tree-bytes=96M, --history-bytes=24M, --buffer-bytes=16M,   # with 64 MiB to spare for clients
            --initial-cluster-state=auto,
            "--initial-cluster=spinney-0=http://spinney-0.spinney:2380,spinney-1=http://spinney-1.spinney:2380,spinney-2=http://spinney-2.spinney:2380"]
          readinessProbe: {httpGet: {path: /readyz, port: 2379}, timeoutSeconds: 5}   # it takes up to 4 s on a slow disk
          livenessProbe: {httpGet: {path: /livez, port: 2379}, timeoutSeconds: 15}
          volumeMounts: [{name: data, mountPath: /data}, {name: secret, mountPath: /secret}]
      volumes: [{name: secret, secret: {secretName: spinney}}]
  volumeClaimTemplates:
    - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 15Gi}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 100
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: web
          image: example.com/web:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 768Mi}}
          env:
            - {name: SPINNEY_STORE, value: "http://spinney-0.spinney:2379,http://spinney-1.spinney:2379,http://spinney-2.spinney:2379?user=web"}
            - {name: SPINNEY_STORE_PASSWORD_FILE, value: /secret/secret}
            - {name: SPINNEY_STORE_PREFIXES, value: "/app,/jobs,/services"}
            - {name: SPINNEY_STORE_CACHE, value: /data/cache}
            # With these limits, the mirror needs up to 448 MiB. It needs far less if its prefixes are small.
            - {name: SPINNEY_STORE_TREE_BYTES, value: 96M}
            - {name: SPINNEY_STORE_HISTORY_BYTES, value: 24M}
            - {name: MALLOC_ARENA_MAX, value: "1"}
          readinessProbe: {tcpSocket: {port: 8080}, timeoutSeconds: 5}
          volumeMounts: [{name: data, mountPath: /data}, {name: secret, mountPath: /secret}]
      volumes: [{name: data, emptyDir: {}}, {name: secret, secret: {secretName: web}}]
