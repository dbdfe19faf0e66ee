# A one-off pod for commands on the volume of a stopped server. Replace CLAIM with the name of the volume's claim.
# See docs/operations/recovery.md.
apiVersion: v1
kind: Pod
metadata: {name: spinney-repair}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1                              # as process 1, sleep ignores SIGTERM
  # The same user as the servers, so that they can open the files that this pod writes.
  securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: repair
      image: example.com/spinney:0.12
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      resources: {requests: {cpu: 100m, memory: 512Mi}, limits: {memory: 512Mi}}   # as much as a server
      command: [sleep, infinity]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: CLAIM}}]
