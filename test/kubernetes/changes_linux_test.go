package kubernetes

import (
	"os"
	"path/filepath"
	"strings"
)

// patched calls f while prod/kustomization.yaml has the patches that a command adds, and then applies it without them.
func (s *site) patched(command string, f func()) {
	s.Helper()
	s.run("cp prod/kustomization.yaml unpatched.yaml; " + command)
	f()
	s.run("mv unpatched.yaml prod/kustomization.yaml; prod/apply.sh")
}

// addPatch returns a command that adds a JSON patch of the StatefulSet to the kustomization.
func (s *site) addPatch(name, operations string) string {
	s.must(os.WriteFile(filepath.Join(s.dir, "prod", name), []byte(operations), 0o644))
	return `grep -q ^patches: prod/kustomization.yaml || echo patches: >>prod/kustomization.yaml
		echo '  - { target: { kind: StatefulSet }, path: ` + name + ` }' >>prod/kustomization.yaml`
}

func (s *site) contains(out string, texts ...string) {
	s.Helper()
	for _, text := range texts {
		if !strings.Contains(out, text) {
			s.Errorf("the output lacks %q", text)
		}
	}
}

// On one node, the recommended patch leaves the first restarted pod pending, which stops a rotation.
func (s *site) stoppedRotation() {
	if s.run("kubectl get nodes -o name") != "node/node" {
		s.Log("This task needs the test's own node.")
		return
	}
	const (
		published     = "kubectl -n kv get secret cleat-prod-user-admin -o jsonpath={.data.password} | base64 -d"
		separateNodes = "sed -i '/^# patches:/,/matchLabels/s/^# //' prod/kustomization.yaml"
	)
	s.contains(s.run("kubectl label node node topology.kubernetes.io/zone=a; prod/apply.sh"), "share a node", "3 of 3 servers share the zone a")
	before := s.run(published)
	s.patched("cleat init prod --rotate-password admin; "+separateNodes, func() {
		out := s.refused("prod/apply.sh --timeout 90", "pod cleat-prod-2 is pending")
		s.contains(out, "anti-affinity", "describe pod cleat-prod-2", "can succeed: admin\n", "accepts them: admin\n")
		if s.run(published) != before {
			s.Error("the Secret has a password that no running server accepts")
		}
	})
	if after := s.run(published); after == before || after != s.run("cat prod/passwords/admin") {
		s.Error("the Secret lacks the new password")
	}
}

// A program that needs 200 MiB stands in for a server. It passes the trial, whose last argument is -t.
func (s *site) outOfMemory() {
	s.patched(s.addPatch("memory.yaml", `
- { op: add, path: /spec/template/spec/containers/0/image, value: "cleat-test-tools:1" }
- { op: add, path: /spec/template/spec/containers/0/resources, value: { limits: { memory: 64Mi } } }
- op: add
  path: /spec/template/spec/containers/0/command
  value: [sh, -c, 'for last; do :; done; test "$last" = -t || exec busybox dd if=/dev/zero of=/dev/null bs=200M count=1']
`), func() {
		s.refused("prod/apply.sh --timeout 90", "was killed for lack of memory (OOMKilled); raise its memory limit of 64Mi")
	})
}

// The node's volumes are larger than any request, so this covers the steps, but no resizing of a file system.
func (s *site) growVolumes() {
	if s.run("kubectl get storageclass -o jsonpath={.items[*].allowVolumeExpansion}") != "true" {
		s.Log("This task needs a single storage class, which allows expansion.")
		return
	}
	s.undisturbed(func() {
		s.contains(s.run(`kubectl -n kv patch pvc data-cleat-prod-0 -p '{"spec":{"resources":{"requests":{"storage":"50Gi"}}}}'; prod/apply.sh`), "unequal sizes")
		s.run(s.addPatch("size.yaml", "- { op: add, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 50Gi }\n"))
		s.refused("prod/apply.sh", "delete statefulset cleat-prod --cascade=orphan")
		s.follow("Grow the volumes")
		if out := s.run("prod/apply.sh"); strings.Contains(out, "claims") {
			s.Error("the warning stays")
		}
	})
}

// replaceVolume also requires that the new claim is as large as the others.
func (s *site) replaceVolume() {
	s.follow("Replace a volume")
	s.run("test $(kubectl get pvc " + servers + " --no-headers -o custom-columns=:spec.resources.requests.storage | sort -u | wc -l) = 1")
}
