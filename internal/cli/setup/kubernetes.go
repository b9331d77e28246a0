package setup

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// Kubernetes describes a cluster that runs as a StatefulSet.
type Kubernetes struct {
	Namespace string `json:"namespace"`
	Image     string `json:"image"`
	Servers   int    `json:"servers"`
}

// The pods of a StatefulSet mount the same Secret, so together they are one Host, whose directory is secretsDir.
const (
	kubernetesDir = "kubernetes"
	secretsDir    = kubernetesDir + "/secrets"
)

// kubernetesNameMax leaves room for the prefix and suffixes within the 63 characters of a DNS label.
const kubernetesNameMax = 40

var (
	labelPattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	imagePattern = regexp.MustCompile(`^([A-Za-z0-9][A-Za-z0-9.-]*(:\d+)?/)?[a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)*(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?$`)
	// podPathPattern matches the directories of the image, and the pods' other mounts.
	podPathPattern = regexp.MustCompile(`^/(dev|etc|proc|saved|sys|tmp|usr)(/|$)`)
)

// changeKubernetes takes the place of changeHosts.
func (c *Cluster) changeKubernetes(o Options) error {
	first := len(c.Hosts) == 0
	switch {
	case c.Kubernetes == nil && !first:
		return cli.Usagef("this directory describes a cluster on hosts; --kubernetes, --image and --servers need another directory")
	case len(o.Hosts)+len(o.Remove) > 0:
		return cli.Usagef("--hosts and --remove are for a cluster on hosts; on Kubernetes, use --servers")
	}
	old, given := cmp.Or(c.Kubernetes, &Kubernetes{}), o.Kubernetes
	k := Kubernetes{cmp.Or(old.Namespace, given.Namespace), cmp.Or(given.Image, old.Image), cmp.Or(given.Servers, old.Servers, hostsMin)}
	if first && o.DataDir == "" {
		c.DataDir = "/data" // The image's volume.
	}
	switch {
	case k.Namespace == "" || k.Image == "":
		return cli.Usagef("a new cluster on Kubernetes needs both --kubernetes NAMESPACE and --image IMAGE")
	case given.Namespace != "" && given.Namespace != k.Namespace:
		return cli.Usagef("the cluster cannot leave the namespace %s, which has its volumes", k.Namespace)
	case !labelPattern.MatchString(k.Namespace):
		return cli.Usagef("invalid namespace %q: use up to 63 lowercase letters, digits and -", k.Namespace)
	case !labelPattern.MatchString(c.Name) || len(c.Name) > kubernetesNameMax:
		return cli.Usagef("the directory's name %q becomes part of the pods' names: use up to %d lowercase letters, digits and -", c.Name, kubernetesNameMax)
	case !imagePattern.MatchString(k.Image):
		return cli.Usagef("invalid --image %q: use a name such as registry.example.com/cleat:VERSION", k.Image)
	case k.Servers < hostsMin || k.Servers > hostsMax:
		return cli.Usagef("invalid --servers %d: use %d to %d", k.Servers, hostsMin, hostsMax)
	case c.BackupDir():
		return cli.Usagef("invalid --backup: pods share no directory, so use s3://BUCKET/PREFIX")
	case podPathPattern.MatchString(c.DataDir):
		return cli.Usagef("invalid --data-dir %q: the pods use that directory for other files", c.DataDir)
	}
	c.Kubernetes, c.Hosts = &k, []Host{{Address: secretsDir, Name: c.ObjectName()}}
	return nil
}

// ObjectName returns the name of the StatefulSet and the clients' Service. The other objects' names start with it.
func (c Cluster) ObjectName() string { return "cleat-" + c.Name }

// serviceDomain and podDomain omit the cluster's DNS domain, which the resolver appends.
func (c Cluster) serviceDomain() string {
	return c.ObjectName() + "." + c.Kubernetes.Namespace + ".svc"
}

func (c Cluster) podDomain() string {
	return c.ObjectName() + "-headless." + c.Kubernetes.Namespace + ".svc"
}

// podNames returns the names in the pods' certificate. The loopback address is for kubectl's exec and port-forward.
func (c Cluster) podNames() []string {
	const usual = ".cluster.local"
	service, pods := c.serviceDomain(), "*."+c.podDomain()
	return []string{c.ObjectName(), strings.TrimSuffix(service, ".svc"), service, service + usual, pods, pods + usual, "127.0.0.1"}
}

// UserSecret returns the name of a user's Secret. If the user's name must be altered, a hash keeps it unique.
func (c Cluster) UserSecret(user string) string {
	if !labelPattern.MatchString(user) {
		user = strings.ToLower(strings.ReplaceAll(user, "_", "-")) + "-" + digest([]byte(user))[:6]
	}
	return c.ObjectName() + "-user-" + user
}

// Deployment is what apply.sh needs to know about a directory for Kubernetes.
type Deployment struct {
	Kubernetes
	Dir, Name, DataDir string
	URL                string // at which a pod reaches the servers

	IDs         []byte   // see Descends
	UserSecrets []string // of all current users, even if the directory lacks their passwords
}

// OpenDeployment reads a directory for Kubernetes. It fails if that has changes that no run has processed.
func OpenDeployment(dir string, now time.Time) (*Deployment, error) {
	g, err := plan(dir, Options{}, false, now)
	if err != nil {
		return nil, err
	}
	if g.Kubernetes == nil {
		return nil, fmt.Errorf("%s describes a cluster on hosts", dir)
	}
	if err := g.checkCurrent(dir); err != nil {
		return nil, err
	}
	d := &Deployment{Kubernetes: *g.Kubernetes, Dir: g.root, Name: g.ObjectName(), DataDir: g.DataDir, URL: g.urlOf(g.serviceDomain())}
	d.IDs, _ = g.read(idsFile)
	// Like the state, the Secrets' files travel apart from the ids, which git has.
	if own, _ := g.read(path.Join(secretsDir, "ids")); string(own) != string(d.IDs) {
		return nil, fmt.Errorf("%s and %s are from different runs of cleat init; fetch the current secrets", secretsDir, idsFile)
	}
	for _, user := range g.currentUsers() {
		d.UserSecrets = append(d.UserSecrets, g.UserSecret(user))
	}
	return d, g.err
}
