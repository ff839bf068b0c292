# Three brokers on your PostgreSQL. docs/operate/deploy.md says how to make their image and their secret.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
  - network-policy.yaml
images:
  # Name the registry to which you have pushed the image.
  - name: queen-mq
    newName: registry.invalid/queen-mq
    newTag: 0.5.0
