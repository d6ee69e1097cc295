# Six peers behind a headless service. Create the network key, then deploy them:
#   openssl rand -hex 32 > network.key
#   kubectl create secret generic p2p-key --from-file=network.key
#   kubectl apply -f kubernetes.yaml
#   kubectl exec p2p-0 -- p2p peers
#   kubectl port-forward p2p-0 8080      # web UI: http://127.0.0.1:8080/#TOKEN, with the token from p2p status
apiVersion: v1
kind: Service
metadata:
  name: p2p
  labels: {app: p2p}
spec:
  # The name must also resolve to pods that are not ready, or the first peers could not find each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: p2p}
  ports:
    - {name: peers, port: 5050}
    - {name: web, port: 8080}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: p2p
  labels: {app: p2p}
spec:
  serviceName: p2p
  replicas: 6
  # Start all pods at once, initially and after an outage. A rolling update still replaces one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: p2p}
  template:
    metadata:
      labels: {app: p2p}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8080"}
    spec:
      terminationGracePeriodSeconds: 15
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise each start of a pod changes all files, which a peer may take for a restore from a backup.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: p2p
          image: twisted-p2p:latest
          imagePullPolicy: IfNotPresent
          # Any pod may start first, so each is a genesis and also joins the others.
          args: ["--genesis", "--join=p2p:5050", "--advertise=$(POD_IP)", "--about=nick=$(POD_NAME)", "--network-key-file=/key/network.key", "--web=0.0.0.0:8080"]
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: peers, containerPort: 5050}
            - {name: web, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /readyz, port: web}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: web}
            initialDelaySeconds: 10
            periodSeconds: 20
            timeoutSeconds: 10
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: files, mountPath: /files}
            - {name: key, mountPath: /key, readOnly: true}
      volumes:
        - name: key
          secret: {secretName: p2p-key, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
    - metadata: {name: files}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: p2p
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: p2p}
