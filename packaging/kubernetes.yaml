# Three masters, and an agent on every node, for Kubernetes 1.31 or later.
#   packaging/kubernetes-install    # applies this file and creates the two Secrets that it needs
# First push the image to your registry (docs/operating/installing.md) and set its name in both pod templates.
# Schedulers and tools in this cluster connect to https://caprock.caprock.svc:5050.
apiVersion: v1
kind: Namespace
metadata:
  name: caprock
  labels:
    # The agents need this level; the masters comply with "restricted".
    pod-security.kubernetes.io/enforce: privileged
---
# Gives each master a stable DNS name: caprock-master-1.caprock-masters.caprock.svc.
apiVersion: v1
kind: Service
metadata:
  name: caprock-masters
  namespace: caprock
  labels: {app: caprock-master}
spec:
  clusterIP: None
  # Masters must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: caprock-master}
  ports:
    - {name: http, port: 5050}
---
# The service for clients. Any master accepts requests and forwards them to the leader.
apiVersion: v1
kind: Service
metadata:
  name: caprock
  namespace: caprock
  labels: {app: caprock-master}
spec:
  selector: {app: caprock-master}
  ports:
    - {name: http, port: 5050}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: caprock-master
  namespace: caprock
spec:
  # Two of three are a majority.
  maxUnavailable: 1
  selector:
    matchLabels: {app: caprock-master}
---
# The masters that form the cluster. Later ones join with a token, and need no entry here: see
# docs/operating/installing.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: caprock-quorum
  namespace: caprock
data:
  quorum: >-
    1=caprock-master-1.caprock-masters.caprock.svc:5050,
    2=caprock-master-2.caprock-masters.caprock.svc:5050,
    3=caprock-master-3.caprock-masters.caprock.svc:5050
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: caprock-master
  namespace: caprock
  labels: {app: caprock-master}
spec:
  # To add a master, run packaging/kubernetes-admit, and then update this number.
  replicas: 3
  ordinals: {start: 1}
  serviceName: caprock-masters
  # The first master needs the second to form a cluster.
  podManagementPolicy: Parallel
  # A rolling update would stop a second master while one is down, because it ignores the
  # PodDisruptionBudget. After a change of the template, run packaging/kubernetes-restart.
  updateStrategy:
    type: OnDelete
    # This removes the default from a set that was created with rolling updates.
    rollingUpdate: null
  selector:
    matchLabels: {app: caprock-master}
  template:
    metadata:
      labels: {app: caprock-master}
    spec:
      enableServiceLinks: false
      # Caprock does not use the Kubernetes API.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 5050
        runAsGroup: 5050
        fsGroup: 5050
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          # Use DoNotSchedule to guarantee that losing a node loses at most one master.
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: caprock-master}
      containers:
        - name: master
          image: caprock:0.10.0
          args:
            - master
            - --data-dir=/var/lib/caprock/master
            - --snapshot-dir=/var/lib/caprock/snapshots
            - --tls=require
            - --join-token-file=/etc/caprock/token
            - --credentials=/etc/caprock/credentials
            - --tls-extra-names=caprock.caprock.svc
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # The IP address of a pod changes when it is replaced.
            - name: CAPROCK_ADVERTISE
              value: $(POD).caprock-masters.caprock.svc:5050
            # 0 selects the ID in the volume, or else the entry of this pod.
            - name: CAPROCK_ID
              value: "0"
            - name: CAPROCK_ACLS
              value: '{"role_bindings": [{"role": "admin", "principals": ["admin"]}]}'
            - name: CAPROCK_QUORUM
              valueFrom:
                configMapKeyRef: {name: caprock-quorum, key: quorum}
          ports:
            - {name: http, containerPort: 5050}
          startupProbe:
            httpGet: {path: /health, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          # A pod is ready when it has caught up with the leader.
          readinessProbe:
            httpGet: {path: /ready, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 3
          # Do not use /ready here, because restarting a master does not help while the cluster has
          # no leader.
          livenessProbe:
            httpGet: {path: /health, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/caprock}
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /etc/caprock, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: caprock-masters, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  # Volumes are kept when the set is deleted, because a member cannot rejoin without its data.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: caprock-agent
  namespace: caprock
  labels: {app: caprock-agent}
spec:
  selector:
    matchLabels: {app: caprock-agent}
  # Tasks die with their agent's pod, so delete each pod only when `caprock task list` shows none on
  # its node.
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {app: caprock-agent}
    spec:
      enableServiceLinks: false
      # Caprock does not use the Kubernetes API.
      automountServiceAccountToken: false
      # Frameworks reach tasks at the address of the node.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: agent
          image: caprock:0.10.0
          args:
            - agent
            - --work-dir=/var/lib/caprock/agent
            # No task outlives the pod, so a new pod may offer other resources.
            - --reconfiguration-policy=any
            - --cgroups-limit-swap=true
            - --tls=require
            - --join-token-file=/etc/caprock/token
          env:
            - name: CAPROCK_MASTERS
              value: >-
                caprock-master-1.caprock-masters.caprock.svc:5050,
                caprock-master-2.caprock-masters.caprock.svc:5050,
                caprock-master-3.caprock-masters.caprock.svc:5050
            - name: CAPROCK_IP
              valueFrom:
                fieldRef: {fieldPath: status.hostIP}
            - name: CAPROCK_HOSTNAME
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            # The resources to offer. Without this setting, the agent offers the whole node.
            # The default ports are among the NodePorts (30000-32767), which kube-proxy redirects.
            - name: CAPROCK_RESOURCES
              value: "cpus:1;mem:1024;ports:[29000-29999]"
          ports:
            - {name: http, containerPort: 5051}
          readinessProbe:
            httpGet: {path: /health, port: http, scheme: HTTPS}
            periodSeconds: 5
          resources:
            requests: {cpu: "1", memory: 1280Mi}
          securityContext:
            # Tasks run as their users, and tasks that are containers need mounts.
            runAsUser: 0
            privileged: true
          volumeMounts:
            - {name: work, mountPath: /var/lib/caprock}
            - {name: secrets, mountPath: /etc/caprock, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: caprock-agents, defaultMode: 0400}
        - name: work
          hostPath: {path: /var/lib/caprock, type: DirectoryOrCreate}
