# The same brokers on io_uring. First copy deploy/seccomp.json to /var/lib/kubelet/seccomp/queen.json on every node.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
patches:
  - target: { kind: StatefulSet, name: queen }
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/securityContext/seccompProfile
        value: { type: Localhost, localhostProfile: queen.json }
