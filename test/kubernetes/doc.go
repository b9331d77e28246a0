// Package kubernetes runs docs/kubernetes.md on a real kubelet, with the released image's layout, while a pod writes,
// watches and contends for a lock.
//
// By default, the test boots a node of its own, which needs root and cgroup v1. Otherwise, name a disposable cluster. The
// test creates and deletes the namespaces kv and cleat-test there, and never reads the default kubeconfig:
//
//	make chaos SUITE=kubernetes ARGS='-kubeconfig /tmp/kind.yaml -context kind-kind -load kind,load,image-archive'
package kubernetes
