package kubernetes

import (
	"context"
	"flag"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/suites"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	released    = flag.String("released", "", "the binary of the last release")
	kubeconfig  = flag.String("kubeconfig", "", "the absolute path of a disposable cluster's kubeconfig; without it, the test boots a node")
	kubeContext = flag.String("context", "", "that cluster's context")
	loadCommand = flag.String("load", "", "the command that loads an image archive into that cluster, with commas between its words")
	packages    = flag.String("packages", "", "the absolute path of a directory that keeps the images between runs; empty it when a binary changes")
	inPod       = flag.Bool("workload", false, "run the application instead of the tests")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *inPod {
		log.Fatal(runWorkload(context.Background()))
	}
	m.Run()
}

const patience = 15 * time.Minute

var previousVersion = suites.Previous().Version + ".0"

// site is a Kubernetes cluster, and the operator's working directory.
type site struct {
	*testing.T
	tool  string // the link to cleat in PATH
	dir   string
	env   []string
	enter []string // the prefix of a command that must reach the cluster
	load  []string
}

func newSite(t *testing.T) *site {
	s := &site{T: t, dir: t.TempDir()}
	root, err := process.Root()
	s.must(err)
	current, err := process.Command()
	s.must(err)
	self, err := os.Executable()
	s.must(err)
	bin := t.TempDir()
	s.tool = filepath.Join(bin, "cleat")
	s.must(os.Symlink(current[0], s.tool))
	s.must(os.Symlink(self, filepath.Join(bin, "kubernetes.test")))
	testdata := root + "/test/kubernetes/testdata"
	s.env = append(os.Environ(),
		"PATH="+strings.Join([]string{bin, root + "/bin/kubernetes/bin", root + "/bin/seaweedfs/bin", os.Getenv("PATH")}, ":"),
		"TESTDATA="+testdata, "KUBECONFIG="+s.dir+"/kubeconfig", "KUBECACHEDIR="+s.dir+"/cache", "KUBE_DIR="+s.dir,
		"NATS_CONTEXT="+s.dir+"/prod/contexts/app.json",
		"AWS_ACCESS_KEY_ID=test-key", "AWS_SECRET_ACCESS_KEY=test-secret", "AWS_REGION=us-east-1", "AWS_ENDPOINT_URL=http://127.0.0.1:8333")

	named := []string{*kubeconfig, *kubeContext, *loadCommand}
	external := strings.Join(named, "") != ""
	if *released == "" || external && slices.Contains(named, "") {
		t.Fatal("name the binary of the last release with -released, and a disposable cluster with all of -kubeconfig, -context and -load")
	}
	archives := []string{s.image(root, *released, previousVersion), s.image(root, current[0], "0.14.0"), s.dir + "/tools.tar"}
	s.run(`"$TESTDATA/pack.sh" cleat-test-tools:1 tools.tar [] cleat nginx weed kubernetes.test`)
	if external {
		s.run(`umask 077; kubectl --kubeconfig "$1" --context "$2" config view --minify --flatten >kubeconfig`, *kubeconfig, *kubeContext)
		s.load = strings.Split(*loadCommand, ",")
	} else {
		t.Cleanup(func() {
			s.enter = nil
			s.run(`"$TESTDATA/node.sh" down`)
		})
		s.run(`"$TESTDATA/node.sh" up`)
		s.enter, s.load = []string{testdata + "/node.sh", "exec"}, []string{"ctr", "--namespace=k8s.io", "images", "import"}
	}
	for _, archive := range archives {
		s.run(`"$@"`, append(slices.Clone(s.load), archive)...)
	}
	for _, namespace := range []string{"kv", "cleat-test"} {
		s.run("kubectl create namespace " + namespace) // It fails if the namespace is someone else's.
		t.Cleanup(func() {
			if t.Failed() {
				out, _ := s.try(`kubectl -n $1 get pods,pvc; for p in $(kubectl -n $1 get pods -o name); do kubectl -n $1 logs --all-containers --prefix --tail 25 $p || :; done`, namespace)
				t.Log(out)
			}
			if external {
				s.run("kubectl delete namespace " + namespace)
			}
		})
	}
	s.run("kubectl label namespace kv pod-security.kubernetes.io/enforce=restricted")
	s.await(`kubectl -n cleat-test apply -f "$TESTDATA/s3.yaml"`) // A new namespace lacks its service account.
	s.run(`kubectl -n cleat-test wait --for condition=Ready pod/s3 --timeout 5m
		echo s3.bucket.create -name backups | kubectl -n cleat-test exec -i s3 -- weed shell -master 127.0.0.1:9333`)
	return s
}

// withReleasedTool runs f while the command cleat is that of the last release.
func (s *site) withReleasedTool(f func()) {
	s.must(os.Rename(s.tool, s.tool+".current"))
	s.must(os.Symlink(*released, s.tool))
	f()
	s.must(os.Rename(s.tool+".current", s.tool))
}

// image returns the archive that a release makes of a binary.
func (s *site) image(root, binary, version string) string {
	dir := filepath.Join(*packages, version)
	if *packages == "" {
		dir = s.TempDir()
	}
	archive := filepath.Join(dir, "cleat-"+version+"-image.tar")
	if _, err := os.Stat(archive); err != nil {
		s.run(`go run -C "$1/release" . -binary "$2" -version $3 -only linux-$4 -out "$5"`, root, binary, version, runtime.GOARCH, dir)
	}
	return archive
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// command returns a shell that ends with its children when ctx does.
func (s *site) command(ctx context.Context, script string, args ...string) *exec.Cmd {
	words := slices.Concat(s.enter, []string{"sh", "-ec", script, "sh"}, args)
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Dir, cmd.Env, cmd.WaitDelay, cmd.SysProcAttr = s.dir, s.env, time.Second, &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

func (s *site) try(script string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	out, err := s.command(ctx, script, args...).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (s *site) run(script string, args ...string) string {
	s.Helper()
	out, err := s.try(script, args...)
	s.Logf("%s $ %s\n%s", time.Now().Format(time.TimeOnly), strings.TrimSpace(script), out)
	s.must(err)
	return out
}

func (s *site) await(script string) {
	s.Helper()
	var out string
	err := wait.Poll(patience/2, func() (err error) {
		out, err = s.try("{ " + script + "; } || { sleep 2; false; }")
		return err
	})
	if err != nil {
		s.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// refused requires a script to fail with a message, and returns its output.
func (s *site) refused(script, message string) string {
	s.Helper()
	out, err := s.try(script)
	s.Logf("%s $ %s\n%s", time.Now().Format(time.TimeOnly), script, out)
	if err == nil || !strings.Contains(out, message) {
		s.Fatalf("want a failure with %q, got %v", message, err)
	}
	return out
}

// forwarded calls f while the page's port-forward runs, and one to S3.
func (s *site) forwarded(f func()) {
	s.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	// A connection that is reset ends kubectl, which the operator then starts again.
	const repeat = `for command; do for i in $(seq 100); do $command || sleep 0.2; done & done; wait`
	cmd := s.command(ctx, repeat, s.blocks("Connect")[0].text, "kubectl -n cleat-test port-forward s3 8333")
	s.must(cmd.Start())
	defer func() {
		cancel()
		cmd.Wait()
	}()
	s.await("cleat kv ls && cleat backup list s3://backups/prod")
	f()
}

// block is a code block of the page. Its opening line has the same form as in test/guide.
type block struct{ language, rest, text string }

var (
	fence = regexp.MustCompile("(?ms)^```(\\w+) ?([^\n]*)\n(.*?)^```$")
	local = strings.NewReplacer(
		"registry.example.com/cleat:VERSION", "cleat:"+previousVersion,
		"registry.example.com/cleat:NEXT", "cleat:0.14.0",
		"registry.example.com/web:1", "cleat-test-tools:1",
		"--backup s3:", "--backup-env AWS_ENDPOINT_URL=http://s3.cleat-test.svc:8333 --backup-env AWS_REGION --backup s3:",
		"CLUSTER", "$(cat lost-cluster)")
)

func (s *site) blocks(heading string) (all []block) {
	s.Helper()
	page, err := os.ReadFile("../../docs/kubernetes.md")
	s.must(err)
	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, m := range fence.FindAllStringSubmatch(section, -1) {
		all = append(all, block{m[1], m[2], local.Replace(m[3])})
	}
	if len(all) == 0 {
		s.Fatalf("the page has no commands under %q", heading)
	}
	return all
}

// follow writes the files of a section, and runs its commands.
func (s *site) follow(heading string) {
	s.Helper()
	for _, b := range s.blocks(heading) {
		switch {
		case b.language == "sh" && b.rest == "":
			s.run(b.text)
		case b.language != "sh" && b.rest != "":
			s.must(os.WriteFile(filepath.Join(s.dir, b.rest), []byte(b.text), 0o644))
		}
	}
}
