# A daily backup of the cluster of kubernetes.yaml; docs/start/containers.md has the steps.
# kubectl delete -f with this file also deletes the backups.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: holdfast-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 8Gi }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that never starts or ends would block all later ones.
      activeDeadlineSeconds: 3600
      template:
        spec:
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
              args: [backup, /backups, --keep=14, --verify, --timeout=60s, --credential=/etc/holdfast/backup.credential]
              resources:
                requests: { cpu: 100m, memory: 2Gi }
                limits: { memory: 2Gi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: credential, mountPath: /etc/holdfast, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: holdfast-backups }
            - name: credential
              secret:
                secretName: holdfast-backup
                defaultMode: 288 # 0440
