package kube

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/cli"
)

// reports runs apply.sh, and looks for texts in its output and error. A text that starts with ! must be absent.
func (f *fake) reports(succeeds bool, texts ...string) {
	f.Helper()
	err := f.apply(Options{})
	if err != nil {
		cli.Target{}.Report(&f.out, err)
	}
	if (err == nil) != succeeds {
		f.Fatalf("got %v\n%s", err, &f.out)
	}
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); strings.Contains(f.out.String(), text) == absent {
			f.Errorf("%q should be absent: %t\n%s", text, absent, &f.out)
		}
	}
}

func withFake(t *testing.T, name string, servers int, run func(*fake)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFake(t, servers)
			f.dir.Servers = servers
			run(f)
		})
	})
}

func TestSecretFollowsTheMajority(t *testing.T) {
	const disputed, withheld = "a revoked one can succeed: web\n", "accepts them: web\n"
	withFake(t, "stopped at each pod", 3, func(f *fake) {
		f.dir.Image = "v2"
		for _, c := range []struct{ stop, password, disputed, withheld string }{
			{"c-2", "v1", "!", ""}, {"c-1", "v1", "", ""}, {"c-0", "v2", "", "!"}, {"c-0", "v2", "", "!"},
		} {
			f.vetoedPod = c.stop
			f.reports(false, c.disputed+disputed, c.withheld+withheld)
			if f.password != c.password {
				t.Errorf("stopped at %s, the Secret has the password of %s", c.stop, f.password)
			}
		}
		f.vetoedPod = ""
		f.reports(true, "!web")
	})
}

func TestLayoutWarnings(t *testing.T) {
	withFake(t, "three servers", 3, func(f *fake) {
		f.reports(true, "!Warning: several", "!zone", "!nodes", "!claims")
		f.zones = map[string]string{"n0": "a", "n1": "b", "n2": "c", "n3": "a"}
		f.reports(true, "!zone")
		f.zones = map[string]string{"n0": "", "n1": "", "n2": ""}
		f.reports(true, "!zone")
		f.zones = map[string]string{"n0": "a", "n1": "b", "n2": "a"}
		f.reports(true, "2 of 3 servers share the zone a, so its loss costs the quorum: c-0, c-2.", "!share a node")
		f.zones, f.servers[1].adjust = nil, func(pod, _ *object) { pod.Spec.NodeName = "n0" }
		f.reports(true, "c-0, c-1 run on n0")
	})
	withFake(t, "five servers", 5, func(f *fake) {
		f.zones = map[string]string{"n0": "a", "n1": "a", "n2": "b", "n3": "b", "n4": "c"}
		f.reports(true, "!zone")
		f.zones["n4"] = "b"
		f.reports(true, "3 of 5 servers share the zone b")
	})
}

func TestGrowingVolumes(t *testing.T) {
	withFake(t, "to 50Gi", 3, func(f *fake) {
		grow := func(i int, capacity string) {
			f.servers[i].adjust = func(_, claim *object) {
				f.patch(claim, "{"+claimSpec+`, "status": {"capacity": {"storage": %q}}}`, "50Gi", capacity)
			}
		}
		f.wantedSize = "10240Mi"
		f.reports(true, "!claims")
		grow(0, "50Gi")
		f.reports(true, "unequal sizes", "data-c-0 has 50Gi, data-c-1 has 10Gi")
		f.wantedSize = "9Gi"
		f.reports(false, "cannot shrink", "!orphan")
		f.wantedSize = "50Gi"
		f.reports(false, "from 10Gi to 50Gi", "!pvc data-c-0", "patch pvc data-c-1", "delete statefulset c --cascade=orphan")

		grow(1, "53Gi")
		grow(2, "10Gi")
		f.size = ""
		f.reports(true, "data-c-2 has 10Gi (not yet 50Gi)", "!Restarting")
		grow(2, "50Gi")
		f.reports(true, "!claims")
		f.size, f.wantedSize = "10Gi", "10Gi"
		f.reports(true, "a new or replaced volume gets 10Gi", "!unequal")
	})
	for quantity, want := range map[string]float64{"1.5Ki": 1536, "2G": 2e9, "1Ti": 1 << 40, "3k": 3000, "12e3": 12000, "1500m": 1.5, "7": 7, "": 0} {
		if got := bytesOf(quantity); got != want {
			t.Errorf("%q is %v", quantity, got)
		}
	}
}

func TestCauseOfFailingPod(t *testing.T) {
	const (
		limit  = `"spec": {"containers": [{"name": "cleat", "resources": {"limits": {"memory": "2Gi"}}}]}`
		killed = `{"terminated": {"exitCode": 137, "reason": "OOMKilled"}}`
	)
	for name, c := range map[string]struct{ status, cause string }{
		"unschedulable": {`"containerStatuses": [], "conditions": [{"type": "PodScheduled", "status": "False", "message": "3 Insufficient memory"}]`,
			"is pending: 3 Insufficient memory"},
		"volume not attached": {`"containerStatuses": [{"name": "cleat", "state": {"waiting": {"reason": "ContainerCreating"}}}]`,
			"is waiting: ContainerCreating"},
		"killed": {`"containerStatuses": [{"name": "cleat", "state": ` + killed + `}]`, "(OOMKilled); raise its memory limit of 2Gi"},
		"killed and backing off": {`"containerStatuses": [{"name": "cleat", "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": ` + killed + `}]`,
			"(OOMKilled); raise its memory limit of 2Gi"},
	} {
		withFake(t, name, 3, func(f *fake) {
			fail := func(pod *object) {
				pod.Status.ContainerStatuses = nil
				f.patch(pod, `{%s, "status": {%s}}`, limit, c.status)
			}
			f.task = fail
			f.reports(false, "no server was changed", c.cause, "!does not work")

			// The last pod runs, and is not ready only because of the others.
			f.task = func(*object) {}
			for i := range 2 {
				f.servers[i].down, f.servers[i].adjust = true, func(pod, _ *object) { fail(pod) }
			}
			f.reports(false, "error: pod c-0", c.cause, "describe pod c-0", "!logs", "!--quorum-lost", "!--recover")
		})
	}
	withFake(t, "killed earlier", 3, func(f *fake) {
		f.servers[1].adjust = func(pod, _ *object) {
			pod.Status.ContainerStatuses[0].LastState.Terminated = &termination{137, "OOMKilled"}
		}
		f.reports(true, "Warning: pod c-1 has restarted, because it was killed for lack of memory")
	})
}
