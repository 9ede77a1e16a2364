# weft as the pod network of a Kubernetes cluster: kubectl apply -f weft.yaml
# See docs/kubernetes.md.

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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: weft}
rules:
  # For NetworkPolicy and `weft why`.
  - {apiGroups: [""], resources: [pods, namespaces], verbs: [get, list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [services], verbs: [get, list]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list]}
  # Members annotate their Nodes, clear the condition NetworkUnavailable, and are removed with them.
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
  - {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
  # A new cluster avoids the addresses of services.
  - {apiGroups: [networking.k8s.io], resources: [servicecidrs], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: weft}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft}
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
  # The new pod takes over from the old one, so that traffic continues.
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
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
      # Keeps weft's credentials from a stolen node, which can't remove this label itself.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: node-restriction.kubernetes.io/weft-banned, operator: DoesNotExist}
      containers:
        - name: weft
          # Built by packaging/image. Import it on each node, or push it to your registry and name that here.
          image: localhost/weft:0.8.0
          args: [kubernetes-node]
          env:
            - {name: WEFT_DOCKER, value: "off"}
            - {name: WEFT_KUBERNETES, value: /var/run/secrets/kubernetes.io/serviceaccount}
            - {name: WEFT_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          securityContext: {privileged: true}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
          readinessProbe:
            exec:
              command:
                - sh
                - -c
                - read -r state </tmp/weft-state; echo "$state"; case $state in ready) weft status ;; uninstalled) ;; *) false ;; esac
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: config, mountPath: /etc/weft}
            - {name: state, mountPath: /var/lib/weft}
            - {name: run, mountPath: /run/weft}
            - {name: netns, mountPath: /run/netns, mountPropagation: Bidirectional}
            - {name: cni-bin, mountPath: /host/cni-bin}
            - {name: cni-conf, mountPath: /host/cni-conf}
      volumes:
        # Your weft.toml. It is not in this file, so that it outlasts `kubectl apply` and `kubectl delete`.
        - {name: config, configMap: {name: weft, optional: true}}
        - {name: state, hostPath: {path: /var/lib/weft, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weft, type: DirectoryOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        # Some distributions, such as MicroK8s, have other directories for CNI.
        - {name: cni-bin, hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}}
        - {name: cni-conf, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}
