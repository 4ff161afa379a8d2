# A new volume for holdfast-0, and a pod in which you fill it; docs/start/containers.md has the steps.
# Afterwards, delete only the pod: kubectl delete -f with this file also deletes the volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-holdfast-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 8Gi }
---
apiVersion: v1
kind: Pod
metadata:
  name: holdfast-restore
spec:
  terminationGracePeriodSeconds: 1
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 7480
    runAsGroup: 7480
    fsGroup: 7480
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: holdfast
      # Put your registry in front.
      image: holdfast:0.14.0
      command: [sleep, infinity]
      resources:
        requests: { cpu: 100m, memory: 2Gi }
        limits: { memory: 2Gi }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: data, mountPath: /data }
        - { name: source, mountPath: /source }
        - { name: tmp, mountPath: /tmp }
  volumes:
    - name: data
      persistentVolumeClaim: { claimName: data-holdfast-0 }
    # To recover, name the surviving volume instead, such as data-holdfast-2.
    - name: source
      persistentVolumeClaim: { claimName: holdfast-backups }
    - name: tmp
      emptyDir: {}
