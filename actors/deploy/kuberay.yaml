# etcray on Kubernetes with the KubeRay operator: three workers with one member and one persistent volume each, and
# a head without a volume. Build the image with kuberay.Dockerfile, and put its name in both `image:` lines.
#
# Clients in the same namespace use http://etcray:2379. Run `etcray status` in the head with `kubectl exec`.
#
# To survive the loss of all volumes, first create the Secret `etcray-backups` with these variables, and with the
# store's credentials unless the pods get them from their service account:
#
#   ETCRAY_BACKUP_DIR=s3://BUCKET/etcray  ETCRAY_BACKUP_CONTINUOUS=true  ETCRAY_AUTO_RESTORE=true
#
# Then set `optional: false` below, so that a missing Secret cannot lead to an empty cluster.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: etcray-a}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: etcray-b}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: etcray-c}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
# The gateways of the workers that are ready.
apiVersion: v1
kind: Service
metadata: {name: etcray}
spec:
  selector: {ray.io/cluster: etcray, etcray/member: "true"}
  ports: [{name: etcd, port: 2379}]
---
# Evictions leave a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: etcray}
spec:
  minAvailable: 2
  selector: {matchLabels: {ray.io/cluster: etcray, etcray/member: "true"}}
---
apiVersion: ray.io/v1
kind: RayCluster
metadata: {name: etcray}
spec:
  rayVersion: 2.61.0
  headGroupSpec:
    rayStartParams: {num-cpus: "0"}
    template:
      spec:
        containers:
          - name: head
            image: etcray:local
            # Naming any port replaces the defaults of the head service, so those are listed too.
            ports:
              - {name: gcs-server, containerPort: 6379}
              - {name: dashboard, containerPort: 8265}
              - {name: client, containerPort: 10001}
              - {name: serve, containerPort: 8000}
              - {name: metrics, containerPort: 8080}
              - {name: etcd, containerPort: 2379}
            env: &env
              - {name: RAY_worker_niceness, value: "0"}
              # After SIGTERM, Ray waits this long for its actors to leave. A member stays with its volume, and
              # only hands over its leadership. Ray's default would use up the pod's whole grace period.
              - {name: RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S, value: "10"}
              # Ray ends no node for a network cut of up to ten minutes. Connecting again can take two more.
              - {name: RAY_health_check_failure_threshold, value: "240"}
              - {name: RAY_gcs_rpc_server_reconnect_timeout_s, value: "720"}
              - {name: RAY_subscriber_timeout_ms, value: "1440000"}
            envFrom: &backups [{secretRef: {name: etcray-backups, optional: true}}]
            resources: {requests: {cpu: "1", memory: 3Gi}, limits: {memory: 3Gi}}
            lifecycle:
              postStart:
                exec:
                  # Retried until Ray runs. Two workers are a quorum, and at least one of any two has the data
                  # of an existing cluster. A pod gets ten minutes to return before its member is replaced.
                  # With GCS fault tolerance, a new head finds the cluster running. That ends the loop too, or it
                  # would undo a later `etcray down`.
                  command:
                    - bash
                    - -c
                    - >-
                      set -o pipefail;
                      until etcray up --address auto --data-dir /data --members-on etcray-disk --wait-for-nodes 2
                      --replace-after 10m 2>&1 | tee /tmp/etcray-up.log
                      || grep -q 'already running in this Ray' /tmp/etcray-up.log;
                      do sleep 5; done < /dev/null > /proc/1/fd/1 2>&1 &
            volumeMounts: [{name: data, mountPath: /data}]
        # By default, Kubernetes evicts a head that is cut off after five minutes, which ends the Ray cluster.
        tolerations:
          - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 600}
        volumes: [{name: data, emptyDir: {}}]
  # One group for each volume: the pods of a group would all mount the same claim.
  workerGroupSpecs:
    - groupName: a
      replicas: 1
      minReplicas: 1
      maxReplicas: 1
      rayStartParams: &disk {resources: '"{\"etcray-disk\": 1}"'}
      template:
        metadata: &metadata {labels: {etcray/member: "true"}}
        spec:
          containers: &containers
            - name: worker
              image: etcray:local
              ports: [{name: etcd, containerPort: 2379}]
              env: *env
              envFrom: *backups
              readinessProbe: {httpGet: {path: /readyz, port: 2379}, periodSeconds: 5, timeoutSeconds: 5}
              resources: {requests: {cpu: "2", memory: 4Gi}, limits: {memory: 4Gi}}
              volumeMounts: [{name: data, mountPath: /data}]
          # Without the policy, each mount would make etcray's private files group-readable.
          securityContext: &owner {fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
          affinity: &apart
            podAntiAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                - weight: 100
                  podAffinityTerm:
                    topologyKey: kubernetes.io/hostname
                    labelSelector: {matchLabels: {ray.io/cluster: etcray, etcray/member: "true"}}
          volumes: [{name: data, persistentVolumeClaim: {claimName: etcray-a}}]
    - groupName: b
      replicas: 1
      minReplicas: 1
      maxReplicas: 1
      rayStartParams: *disk
      template:
        metadata: *metadata
        spec:
          containers: *containers
          securityContext: *owner
          affinity: *apart
          volumes: [{name: data, persistentVolumeClaim: {claimName: etcray-b}}]
    - groupName: c
      replicas: 1
      minReplicas: 1
      maxReplicas: 1
      rayStartParams: *disk
      template:
        metadata: *metadata
        spec:
          containers: *containers
          securityContext: *owner
          affinity: *apart
          volumes: [{name: data, persistentVolumeClaim: {claimName: etcray-c}}]
