# Three nodes on three hosts. They wait until you run holdfast init once; docs/start/containers.md has the steps.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
spec:
  clusterIP: None
  # A node is ready only with a quorum, so the nodes must find each other before that.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: holdfast
  ports:
    - { name: client, port: 7480 }
    - { name: peer, port: 7481 }
---
# One address for HTTP clients. It leads only to ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-ready
spec:
  selector:
    app.kubernetes.io/name: holdfast
  ports:
    - { name: client, port: 7480 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
spec:
  serviceName: holdfast
  replicas: 3
  # The default would wait for the first pod, which never becomes ready alone.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7480
        runAsGroup: 7480
        # Lets the node read the seed and write its volume, which both belong to root.
        fsGroup: 7480
        # Otherwise each mount opens all of the node's files to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # To try this on fewer than three hosts, delete the affinity.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: holdfast
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: holdfast
      containers:
        - name: holdfast
          # Put your registry in front.
          image: holdfast:0.14.0
          # Each node finds its own name in the list by its host name.
          args:
            - serve
            - --seed=/etc/holdfast/seed
            - --join=holdfast-0.$(DOMAIN):7480,holdfast-1.$(DOMAIN):7480,holdfast-2.$(DOMAIN):7480
            # The names of both Services, for the node's certificate.
            - --allow-host=holdfast,$(DOMAIN),$(DOMAIN).cluster.local
            - --allow-host=holdfast-ready,holdfast-ready.$(NAMESPACE).svc,holdfast-ready.$(NAMESPACE).svc.cluster.local
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: DOMAIN
              value: holdfast.$(NAMESPACE).svc
          ports:
            - { name: client, containerPort: 7480 }
            - { name: peer, containerPort: 7481 }
          # /livez also answers while a node loads its data or waits, so no startup probe is needed.
          livenessProbe:
            httpGet: { path: /livez, port: client }
            timeoutSeconds: 5
            failureThreshold: 6
          # An update goes on when the restarted node has caught up and followed the leader for three
          # probes. Many versions of Kubernetes ignore minReadySeconds under the policy Parallel.
          readinessProbe:
            httpGet: { path: /readyz, port: client }
            periodSeconds: 2
            timeoutSeconds: 2
            successThreshold: 3
          # A new pod has a new address, which a DNS cache may hide from clients for 30 s. This pause slows
          # an update, so that they find the first new pod before the last old one stops.
          lifecycle:
            preStop:
              exec: { command: [sleep, "15"] }
          # The default quota follows from the limit: 240 MiB. A limit on CPU would delay heartbeats.
          resources:
            requests: { cpu: 250m, memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: seed, mountPath: /etc/holdfast, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        # Commands such as backup prepare their output here.
        - name: tmp
          emptyDir: {}
        - name: seed
          secret:
            secretName: holdfast-seed
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 8Gi }
