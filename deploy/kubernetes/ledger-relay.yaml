# A ledger relay for the clients in one cluster, at ws://ledger-relay:8462. Each pod that reaches it can subscribe.
# Set your image and your upstream. Then:
#   kubectl create secret generic ledger-upstream --from-file=token=upstream.token
#   kubectl apply -f ledger-relay.yaml
apiVersion: v1
kind: Service
metadata: { name: ledger-relay }
spec:
  clusterIP: None
  selector: { app: ledger-relay }
  ports: [{ name: stream, port: 8462 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: ledger-relay }
spec:
  serviceName: ledger-relay
  selector: { matchLabels: { app: ledger-relay } }
  template:
    metadata: { labels: { app: ledger-relay } }
    spec:
      terminationGracePeriodSeconds: 90
      securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: sluice
          image: registry.example.net/sluice:0.9.0
          args:
            - ledger
            - serve
            - --source=follow
            - --upstream=wss://core.example.net:8462
            - --upstream-token-file=/upstream/token
            - --start-ledger=2 # a new pod first fetches all ledgers that the upstream has
            - --listen=:8462
            - --insecure
            - --data-dir=/data
            - --retention-bytes=16GiB
            - --spin=never # the pod shares its CPUs
          # Not /healthz: without its upstream, the relay still serves the stored ledgers.
          readinessProbe: { tcpSocket: { port: 8462 } }
          resources: { requests: { cpu: 1, memory: 4Gi }, limits: { memory: 4Gi } }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts: [{ name: data, mountPath: /data }, { name: upstream, mountPath: /upstream }]
      volumes: [{ name: upstream, secret: { secretName: ledger-upstream, defaultMode: 0440 } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 20Gi } } }
