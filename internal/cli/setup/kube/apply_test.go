package kube

import (
	"strings"
	"testing"
	"testing/synctest"
)

func TestApply(t *testing.T) {
	const rollout = "restart c-2, restart c-1, restart c-0"
	for _, c := range []struct {
		name    string
		servers int
		run     func(*fake)
	}{
		{"only a change or --restart restarts pods", 3, func(f *fake) {
			f.expect(Options{}, "", "")
			f.expect(Options{Restart: true}, "", rollout)
			f.dir.Image = "v2"
			f.expect(Options{}, "", rollout)
		}},
		{"a broken version stops one server, and its correction starts there", 3, func(f *fake) {
			f.dir.Image = "broken"
			f.expect(Options{}, "pod c-2", "restart c-2")
			f.expect(Options{}, "pod c-2", "")
			f.dir.Image = "v2"
			f.expect(Options{}, "", rollout)
		}},
		{"no second server stops while one is down", 3, func(f *fake) {
			f.dir.Image, f.servers[0].down = "v2", true
			f.expect(Options{}, "pod c-0", "restart c-0")
			f.expect(Options{QuorumLost: true}, "pod c-0", "restart c-1 c-2")
		}},
		{"a restart needs approval", 3, func(f *fake) {
			f.dir.Image, f.vetoed = "v2", true
			f.expect(Options{}, "not safe to restart c-2", "")
		}},
		{"a lost bucket does not prevent a rollout", 3, func(f *fake) {
			f.dir.Image, f.lost = "v2", true
			f.expect(Options{}, "bucket b is lost", rollout)
		}},
		{"another cluster", 3, func(f *fake) {
			f.expect(Options{}, "", "")
			f.dir.Image, f.uid = "v2", "second"
			f.expect(Options{Overwrite: true, NewCluster: true}, "another Kubernetes cluster", "")
			f.expect(Options{OtherCluster: true}, "", rollout)
			f.expect(Options{}, "", "")
			f.uid = "" // This user may not read namespaces, and the address is the same.
			f.expect(Options{}, "", "")
		}},
		{"an outdated directory", 3, func(f *fake) {
			f.dir.Image, f.installed = "v2", "run 3"
			f.expect(Options{OtherCluster: true, QuorumLost: true}, "outdated", "")
			f.expect(Options{Overwrite: true}, "", rollout)
		}},
		{"a new cluster", 0, func(f *fake) {
			f.expect(Options{}, "add --new-cluster", "")
			f.expect(Options{NewCluster: true}, "", "scale 3, prepare c-2, prepare c-1, prepare c-0")
			f.dir.Image = "v2"
			f.expect(Options{NewCluster: true}, "is not empty", "")
		}},
		{"a new cluster looks at every volume", 0, func(f *fake) {
			f.servers[4] = &server{data: true, down: true}
			f.expect(Options{NewCluster: true}, "pod c-4", "scale 5")
			f.servers[4].down, f.replicas = false, 3
			f.expect(Options{NewCluster: true}, "c-4 is not empty", "scale 5")
		}},
		{"a scale-down starts the members that were scaled away", 5, func(f *fake) {
			f.replicas = 1
			f.expect(Options{}, "", "scale 5, remove c-4, scale 4, delete data-c-4, remove c-3, scale 3, delete data-c-3")
		}},
		{"a claim stays without approval", 4, func(f *fake) {
			f.vetoed = true
			f.expect(Options{}, "kept its volume: UNSAFE", "remove c-3")
			f.vetoed, f.servers[3].down = false, true
			f.expect(Options{}, "", "scale 3")
			f.expect(Options{}, "", "")
			f.dir.Servers = 4
			f.expect(Options{}, "delete pvc data-c-3", "")
		}},
		{"a claim stays if a bucket is lost", 4, func(f *fake) {
			f.lost = true
			f.expect(Options{}, "bucket b is lost", "")
			f.lost, f.needed = false, true
			f.expect(Options{}, "bucket b is lost", "remove c-3, scale 3")
		}},
		{"a server that is down is not removed", 4, func(f *fake) {
			f.servers[3].down = true
			f.expect(Options{}, "cleat cluster remove c-3", "")
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { c.run(newFake(t, c.servers)) })
		})
	}
}

// An upgrade with a scale-down is interrupted at each call of kubectl. The fake reports every unsafe step.
func TestInterruptedApplyIsCompleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for call := 1; ; call++ {
			f := newFake(t, 5)
			f.dir.Image, f.dieAt = "v2", call
			if f.apply(Options{}) == nil {
				if f.calls >= call {
					t.Fatalf("success, although call %d failed", call)
				}
				return
			}
			f.dieAt = 0
			err := f.apply(Options{})
			current := f.count(func(s *server) bool { return s.member && s.image == "v2" })
			if err != nil || f.replicas != 3 || f.members() != 3 || current != 3 || f.password != "v2" || len(f.servers) != 3+strings.Count(f.out.String(), "kept the volume") {
				t.Fatalf("after an interruption at call %d: %v after %s\n%s", call, err, f.acts, &f.out)
			}
		}
	})
}
