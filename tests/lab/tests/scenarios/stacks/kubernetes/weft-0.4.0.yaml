# weft as the pod network of a Kubernetes cluster: kubectl apply -f weft.yaml
# weft does not enforce NetworkPolicy objects. See docs/kubernetes.md.

# The nodes keep an invitation in this Secret. Everyone who can read it can join the cluster.
apiVersion: v1
kind: Secret
metadata: {name: weft, namespace: kube-system}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: weft, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: weft, namespace: kube-system}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [weft], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: weft, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weft}
subjects:
  - {kind: ServiceAccount, name: weft, namespace: kube-system}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: weft, namespace: kube-system}
spec:
  selector:
    matchLabels: {app: weft}
  minReadySeconds: 5
  template:
    metadata:
      labels: {app: weft}
    spec:
      hostNetwork: true
      hostPID: true
      priorityClassName: system-node-critical
      serviceAccountName: weft
      # Kubernetes would set WEFT_PORT for a service called weft.
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - operator: Exists
      containers:
        - name: weft
          # Built by packaging/image. Import it on each node, or push it to your registry and name that here.
          image: localhost/weft:0.4.0
          args: [kubernetes-node]
          # The options of `weft up` work as variables, such as WEFT_RANGE.
          env:
            - {name: WEFT_DOCKER, value: "off"}
          securityContext: {privileged: true}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
          readinessProbe:
            exec: {command: [sh, -c, "weft status && test -e /host/cni-conf/10-weft.conflist"]}
            timeoutSeconds: 5
          volumeMounts:
            - {name: state, mountPath: /var/lib/weft}
            - {name: run, mountPath: /run/weft}
            - {name: netns, mountPath: /run/netns, mountPropagation: Bidirectional}
            - {name: cni-bin, mountPath: /host/cni-bin}
            - {name: cni-conf, mountPath: /host/cni-conf}
      volumes:
        - {name: state, hostPath: {path: /var/lib/weft, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weft, type: DirectoryOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        - {name: cni-bin, hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}}
        - {name: cni-conf, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}
