# Three nodes of authd in Kubernetes. They need no public addresses: docs/how-to/containers.md explains this file.

# The nodes find each other by these names: authd-0.authd, authd-1.authd, authd-2.authd.
apiVersion: v1
kind: Service
metadata:
  name: authd
spec:
  clusterIP: None
  # A node becomes ready only after it has connected to another one.
  publishNotReadyAddresses: true
  selector: {app: authd}
  ports:
    - {name: link, port: 7301}
    - {name: api, port: 8301}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: authd
spec:
  serviceName: authd
  replicas: 3
  # A pod is not ready until "authd init" or "authd join" has run in it.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: authd}
  template:
    metadata:
      labels: {app: authd}
    spec:
      # Before it stops, a node hands over leadership and finishes running requests.
      terminationGracePeriodSeconds: 40
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        # Allow an unprivileged user to bind port 53.
        sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "53"}]
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: authd}}
      containers:
        - name: authd
          image: authd:0.10.0
          args: [serve, --config, /etc/authd-dns/authd.toml]
          ports:
            - {name: dns, containerPort: 53, protocol: UDP}
            - {name: dns-tcp, containerPort: 53, protocol: TCP}
            - {name: link, containerPort: 7301}
            - {name: api, containerPort: 8301}
            - {name: pages, containerPort: 8311}
          readinessProbe:
            httpGet: {path: /ready, port: api, scheme: HTTPS}
            periodSeconds: 5
          # There is no liveness probe, because a node that cannot write still answers DNS, and a
          # restart would interrupt that.
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/authd-dns}
            - {name: config, mountPath: /etc/authd-dns}
            - {name: kek, mountPath: /run/secrets, readOnly: true}
      volumes:
        - {name: kek, secret: {secretName: authd-kek, defaultMode: 0400}}
  volumeClaimTemplates:
    - metadata: {name: config}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
---
# Evict one node at a time, so that the others keep a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: authd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: authd}
---
# Secondaries transfer zones from these addresses, so each node needs a fixed one.
apiVersion: v1
kind: Service
metadata: {name: authd-0}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  # A node that is not ready still answers from its own data.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: authd-0}
  ports:
    - {name: dns, port: 53, protocol: UDP}
    - {name: dns-tcp, port: 53, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata: {name: authd-1}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: authd-1}
  ports:
    - {name: dns, port: 53, protocol: UDP}
    - {name: dns-tcp, port: 53, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata: {name: authd-2}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: authd-2}
  ports:
    - {name: dns, port: 53, protocol: UDP}
    - {name: dns-tcp, port: 53, protocol: TCP}
