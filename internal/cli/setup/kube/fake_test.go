package kube

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cli/setup"
)

// fake is a model of kubectl, a StatefulSet and its servers, for the failures that test/kubernetes cannot time. An image's
// name stands for a revision.
type fake struct {
	*testing.T
	dir   setup.Deployment
	out   strings.Builder
	acts  []string // the changes of servers and volumes
	calls int
	dieAt int // the call from which kubectl fails; 0 is never

	uid, installed, image string
	replicas              int
	servers               map[int]*server // those with a claim

	size, wantedSize string            // of the StatefulSet's claims, which is "" while that is deleted; and in the kustomization
	zones            map[string]string // by node; nil forbids reading the nodes
	password         string            // in the Secret of the user web; that of a pod is its image's name
	task             func(*object)     // changes the pod of a task
	taskLog          []byte

	vetoed       bool   // ok-to-stop fails
	vetoedPod    string // or it fails only for this one
	soleOn       string // the pod that has the only replica of a bucket, or ""
	inMemory     bool   // that bucket
	lost, needed bool   // a bucket is lost; or it will be when a removed server stops
}

type server struct {
	image                  string // of its pod; "" if it has none
	readyAt                time.Time
	data, member, prepared bool
	connected              bool // removed, but not restarted since
	down, approved         bool
	adjust                 func(pod, claim *object)
}

func (s *server) running() bool { return s.image != "" && s.image != "broken" && !s.down }

func newFake(t *testing.T, servers int) *fake {
	f := &fake{T: t, uid: "first", installed: "run 1", image: "v1", replicas: servers, servers: map[int]*server{},
		size: "10Gi", wantedSize: "10Gi", password: "v1", task: func(*object) {}}
	f.dir = setup.Deployment{Kubernetes: setup.Kubernetes{Namespace: "kv", Image: "v1", Servers: 3},
		Dir: t.TempDir(), Name: "c", DataDir: "/data", IDs: []byte("run 1\nrun 2\n"), UserSecrets: []string{"c-user-web"}}
	for i := range servers {
		f.servers[i] = &server{image: "v1", data: true, member: true}
	}
	return f
}

func (f *fake) apply(o Options) error {
	o.Timeout, f.acts, f.calls = time.Minute, nil, 0
	f.out.Reset()
	return Apply(f.Context(), &f.dir, o, f.kubectl, &f.out)
}

// expect runs apply.sh. failure is a part of its error, or "" for success.
func (f *fake) expect(o Options, failure, acts string) {
	f.Helper()
	err := f.apply(o)
	if got := strings.Join(f.acts, ", "); (err == nil) != (failure == "") || !strings.Contains(fmt.Sprint(err), failure) || got != acts {
		f.Fatalf("got %v after [%s]\nwant %q after [%s]\n%s", err, got, failure, acts, &f.out)
	}
}

func (f *fake) count(is func(*server) bool) (n int) {
	for _, s := range f.servers {
		if is(s) {
			n++
		}
	}
	return n
}

func (f *fake) members() int { return f.count(func(s *server) bool { return s.member }) }

func (f *fake) quorumWithout(other *server) bool {
	return 2*f.count(func(s *server) bool { return s != other && s.member && s.running() && time.Now().After(s.readyAt) }) > f.members()
}

// reconcile does the work of the controller, and lets empty servers join.
func (f *fake) reconcile() {
	for i := range f.replicas {
		if f.servers[i] == nil {
			f.servers[i] = &server{}
		}
	}
	joinable := f.quorumWithout(nil) || f.count(func(s *server) bool { return s.prepared }) == f.replicas
	for i, s := range f.servers {
		switch {
		case i >= f.replicas:
			f.lost = f.lost || f.needed && s.connected
			s.image, s.connected = "", false
		case s.image == "":
			s.image, s.connected, s.readyAt = f.image, false, time.Now().Add(5*time.Second)
		case joinable && !s.data && s.running():
			s.data, s.member, s.prepared = true, true, false
		}
	}
}

const kustomization = `
kind: StatefulSet
metadata: {name: c, namespace: kv, labels: {app.kubernetes.io/managed-by: cleat-init}}
spec:
  replicas: %d
  template: {spec: {containers: [{name: cleat, image: %s}]}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {resources: {requests: {storage: %s}}}}]
---
kind: Secret
metadata: {name: c-user-web, labels: {app.kubernetes.io/managed-by: cleat-init}}
data: {user: d2Vi, password: %s}
`

func encode(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

func (f *fake) kubectl(_ context.Context, stdin []byte, args ...string) ([]byte, error) {
	f.calls++
	if f.dieAt > 0 && f.calls >= f.dieAt {
		return nil, errors.New("interrupted")
	}
	f.reconcile()
	words := slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return strings.HasPrefix(arg, "--") })
	line := strings.Join(words, " ")
	switch is := func(prefix string) bool { return strings.HasPrefix(line, prefix) }; {
	case is("kustomize"):
		return fmt.Appendf(nil, kustomization, f.dir.Servers, f.dir.Image, f.wantedSize, encode(f.dir.Image)), nil
	case is("config view"):
		return []byte("https://api test"), nil
	case !slices.Contains(args, "--context=test"):
		f.Fatalf("%s depends on the current context", args)
	case is("get namespace") && f.uid == "":
		return nil, &exitError{1, "Error from server (Forbidden)"}
	case is("get namespace"), is("get configmap"):
		return fmt.Appendf(nil, `{"metadata": {"name": "x", "uid": %q}, "data": {"id": %q}}`, f.uid, f.installed), nil
	case is("get statefulsets,"):
		return json.Marshal(manifest{"items": f.objects()})
	case is("get pod c-task"):
		var pod object
		pod.Metadata.Name, pod.Status.ContainerStatuses = words[2], []containerStatus{{Name: containerName, State: containerState{Terminated: &termination{}}}}
		f.task(&pod)
		return json.Marshal(pod)
	case is("get nodes"):
		return f.nodes()
	case line == "get secrets":
		return json.Marshal(manifest{"items": f.secrets()})
	case slices.Contains(args, "--dry-run=server") && f.size != "" && bytesOf(f.size) != bytesOf(f.wantedSize):
		return nil, &exitError{1, "The StatefulSet is invalid"}
	case is("create") && strings.Contains(string(stdin), `"ok-to-stop","`+f.soleOn+`"`):
		f.taskLog, _ = f.stopReport(f.soleOn, true, false)
	case is("logs"):
		return f.taskLog, nil
	case is("create"), is("delete pod c-task"), line == "delete pod", is("get secrets"), slices.Contains(args, "--dry-run=server"):
	case is("apply"):
		return nil, f.update(stdin)
	case is("patch"):
		f.checkNoRollout()
	case is("scale"):
		f.setReplicas(number(args[len(args)-1]))
	case is("delete pod"):
		for _, name := range words[2:] {
			f.servers[number(name)].image = ""
		}
		f.acts = append(f.acts, "restart "+strings.Join(words[2:], " "))
	case is("delete pvc"):
		if s := f.servers[number(line)]; !s.approved || s.member || s.image != "" || f.lost {
			f.Errorf("%s: %+v", line, s)
		}
		delete(f.servers, number(line))
		f.acts = append(f.acts, "delete "+words[2])
	case is("exec"):
		return f.exec(words[1], words[3:], args)
	default:
		f.Fatalf("unexpected call: %s", args)
	}
	return nil, nil
}

// number returns the last digit of a name or flag.
func number(text string) int { return int(text[len(text)-1] - '0') }

func (f *fake) update(list []byte) error {
	var sent struct{ Items []manifest }
	err := json.Unmarshal(list, &sent)
	for _, m := range sent.Items {
		if m["kind"] == "Secret" {
			f.publish(decode(field[string](m, "data", "password")))
			continue
		}
		f.size = cmp.Or(f.size, f.wantedSize)
		f.image = field[string](containerOf(m), "image")
		f.setReplicas(int(field[float64](m, "spec", "replicas")))
		if field[string](m, "spec", "updateStrategy", "type") != "OnDelete" {
			f.checkNoRollout()
		}
	}
	return err
}

func (f *fake) publish(password string) {
	accepting := f.count(func(s *server) bool { return s.image == password && s.running() && time.Now().After(s.readyAt) })
	if password != f.password && 2*accepting <= f.replicas {
		f.Errorf("only %d of %d servers accept the published password", accepting, f.replicas)
	}
	f.password = password
}

// secrets returns the user's Secret, and the servers' files of each image. Only the user web differs among those.
func (f *fake) secrets() []manifest {
	secret := func(name, key, value string) manifest {
		return manifest{"metadata": manifest{"name": name}, "data": manifest{key: encode(value)}}
	}
	all := []manifest{secret("c-user-web", "password", f.password), secret("c-server-unused", "hashes.conf", "HASH_app: earlier")}
	for _, image := range []string{"v1", "v2"} {
		all = append(all, secret("c-server-"+image, "hashes.conf", "HASH_app: same\nHASH_web: "+image))
	}
	return all
}

func (f *fake) nodes() ([]byte, error) {
	if f.zones == nil {
		return nil, &exitError{1, "Error from server (Forbidden)"}
	}
	var all []manifest
	for node, zone := range f.zones {
		all = append(all, manifest{"metadata": manifest{"name": node, "labels": manifest{zoneLabel: zone}}})
	}
	return json.Marshal(manifest{"items": all})
}

// patch sets fields of an object, which are given as JSON.
func (f *fake) patch(o *object, format string, args ...any) {
	if err := json.Unmarshal(fmt.Appendf(nil, format, args...), o); err != nil {
		f.Fatal(err)
	}
}

const claimSpec = `"spec": {"resources": {"requests": {"storage": %q}}}`

func (f *fake) checkNoRollout() {
	if f.count(func(s *server) bool { return s.image != "" && s.image != f.image }) > 0 {
		f.Error("the controller would restart pods without asking")
	}
}

func (f *fake) setReplicas(n int) {
	for i := n; i < f.replicas; i++ {
		if f.servers[i].member {
			f.Errorf("the member %d was scaled away", i)
		}
	}
	if n != f.replicas {
		f.acts = append(f.acts, "scale "+strconv.Itoa(n))
	}
	f.replicas = n
}

func (f *fake) objects() []object {
	set := object{Kind: "StatefulSet"}
	set.Metadata.Name, set.Metadata.Labels = "c", map[string]string{managerLabel: manager}
	set.Spec.Replicas, set.Status.UpdateRevision = f.replicas, f.image
	f.patch(&set, `{"spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}, `+claimSpec+`}]}}`, f.size)
	var all []object
	if f.size != "" {
		all = append(all, set)
	}
	for i, s := range f.servers {
		claim, pod := object{Kind: "PersistentVolumeClaim"}, object{Kind: "Pod"}
		claim.Metadata.Name, pod.Metadata.Name, pod.Metadata.UID = fmt.Sprint("data-c-", i), fmt.Sprint("c-", i), s.readyAt.String()
		pod.Metadata.Labels = map[string]string{"controller-revision-hash": s.image}
		if s.running() {
			pod.Status.ContainerStatuses = []containerStatus{{Name: containerName, State: containerState{Running: &struct{}{}}}}
		}
		if s.member && time.Now().After(s.readyAt) && f.quorumWithout(nil) {
			pod.Status.Conditions = []condition{{Type: "Ready", Status: "True"}}
		}
		f.patch(&claim, "{"+claimSpec+"}", "10Gi")
		f.patch(&pod, `{"spec": {"nodeName": "n%d", "volumes": [{"projected": {"sources": [{"secret": {"name": "c-server-%s"}}]}}]}}`, i, s.image)
		if s.adjust != nil {
			s.adjust(&pod, &claim)
		}
		all = append(all, claim)
		if s.image != "" {
			all = append(all, pod)
		}
	}
	return all
}

func (f *fake) exec(pod string, words, args []string) ([]byte, error) {
	switch own := f.servers[number(pod)]; {
	case words[0] == "server":
		own.prepared = true
		f.acts = append(f.acts, "prepare "+pod)
	case words[1] == "volume" && own.data:
		return []byte(VolumeUsed), nil
	case words[1] == "volume":
		return []byte(VolumeEmpty), nil
	case words[1] == "status":
		return json.Marshal(f.status())
	case words[1] == "peers":
		return []byte("[]"), nil
	case words[1] == "remove":
		s := f.servers[number(words[2])]
		s.member, s.connected = false, true
		f.acts = append(f.acts, "remove "+words[2])
	case words[1] == "ok-to-stop":
		s := f.servers[number(words[2])]
		if f.vetoed || f.vetoedPod == words[2] || !f.quorumWithout(s) {
			return nil, &exitError{cli.ExitConflict, "UNSAFE"}
		}
		s.approved = slices.Contains(args, "--for-good") && s.connected
		current, accepts := own.image != "v1", slices.Contains(args, clusterview.AcceptMemoryLossFlag)
		if accepts && !current {
			return nil, &exitError{cli.ExitUsage, "unknown flag"}
		}
		return f.stopReport(words[2], current, accepts)
	}
	return nil, nil
}

// stopReport is the verdict of ok-to-stop on memory buckets. The image v1 is the previous release, which has none.
func (f *fake) stopReport(pod string, current, accepts bool) ([]byte, error) {
	var r clusterview.StopReport
	if pod == f.soleOn {
		r.Offline = []clusterview.StreamName{{Account: "APP", Stream: "KV_cache"}}
	}
	if current {
		r.Emptied = []clusterview.StreamName{}
	}
	if current && f.inMemory {
		r.Emptied = append(r.Emptied, r.Offline...)
	}
	out, err := json.Marshal(r)
	if len(r.Emptied) > 0 && !accepts {
		err = &exitError{cli.ExitConflict, "UNSAFE"}
	}
	return out, err
}

func (f *fake) status() clusterview.StatusRecord {
	r := clusterview.StatusRecord{Meta: &clusterview.MetaRecord{Size: f.members(), Online: f.count(func(s *server) bool { return s.member && s.running() })}}
	for _, i := range slices.Sorted(maps.Keys(f.servers)) {
		if s := f.servers[i]; s.member || s.connected {
			r.Servers = append(r.Servers, clusterview.ServerRecord{Name: fmt.Sprint("c-", i), Online: s.running(), Removed: !s.member})
		}
	}
	r.Problems = []clusterview.Problem{{Level: "warning", Text: "a quota is nearly full"}}
	if f.lost {
		r.Problems = append(r.Problems, clusterview.Problem{Level: "critical", Text: "bucket b is lost"})
	}
	return r
}
