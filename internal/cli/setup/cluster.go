package setup

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cleatkv/cleat/internal/cli"
)

// Options are the changes that a run makes. A zero field keeps the cluster's current value.
type Options struct {
	Hosts, Remove []string
	Backup        string
	BackupEnv     map[string]string
	Port          int
	DataDir       string
	Kubernetes    Kubernetes

	Names, RemoveNames []string // see Cluster.Names

	AddUser     string
	Grants      []string // of AddUser, as ACTIONS:BUCKET[:KEYS]
	RemoveUsers []string
	Rotate      []string // the users who get a new password
}

func (o Options) changesUsers() bool { return o.AddUser != "" || len(o.RemoveUsers)+len(o.Rotate) > 0 }

// Cluster is the description from which the files are derived.
type Cluster struct {
	Name      string            `json:"name"`
	Hosts     []Host            `json:"hosts"`
	Port      int               `json:"port"`
	DataDir   string            `json:"data_dir"`
	Backup    string            `json:"backup,omitempty"`
	BackupEnv map[string]string `json:"backup_env,omitempty"`
	Names     []string          `json:"names,omitempty"` // in every certificate, besides the host's address

	Kubernetes *Kubernetes `json:"kubernetes,omitempty"` // nil for a cluster on hosts
}

// Host is one server.
type Host struct {
	Address string `json:"address"` // a DNS name or an IP address
	Name    string `json:"name"`    // the server_name, which never changes
}

const hostsMin, hostsMax = 3, 99

// The patterns admit only characters that need no escaping in any of the generated files.
var (
	namePattern     = regexp.MustCompile(`^[A-Za-z0-9][\w.-]*$`)
	dnsPattern      = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]*[a-z0-9])?\.)*[a-z0-9]([a-z0-9-]*[a-z0-9])?$`)
	pathPattern     = regexp.MustCompile(`^/[\w./+=@-]+$`)
	s3Pattern       = regexp.MustCompile(`^s3://[A-Za-z0-9][\w.-]*(/[\w./+=@-]*)?$`)
	variablePattern = regexp.MustCompile(`^[A-Za-z_]\w*$`)
)

// quotable reports whether single quotes protect s, both in a shell and in systemd's environment files.
func quotable(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r == '\'' || unicode.IsControl(r) })
}

// apply validates the options and merges them into the description. name is for a new cluster.
func (c *Cluster) apply(name string, o Options) (added []Host, err error) {
	c.Name, c.Port = cmp.Or(c.Name, name), cmp.Or(c.Port, o.Port, 4222)
	c.DataDir, c.Backup = path.Clean(cmp.Or(c.DataDir, o.DataDir, "/var/lib/cleat")), cmp.Or(o.Backup, c.Backup)
	switch {
	case !namePattern.MatchString(c.Name):
		return nil, cli.Usagef("the directory's name %q becomes the cluster's name: use letters, digits, dots, - and _", c.Name)
	case o.Port != 0 && o.Port != c.Port, o.DataDir != "" && path.Clean(o.DataDir) != c.DataDir:
		return nil, cli.Usagef("--port and --data-dir apply only to a new cluster; this one uses %d and %s", c.Port, c.DataDir)
	case c.Port < 1024 || c.Port > 61533:
		return nil, cli.Usagef("invalid --port %d: use 1024 to 61533", c.Port)
	case !pathPattern.MatchString(c.DataDir):
		return nil, cli.Usagef("invalid --data-dir %q: use an absolute path without spaces or special characters", c.DataDir)
	case c.Backup != "" && !s3Pattern.MatchString(c.Backup) && !pathPattern.MatchString(path.Clean(c.Backup)):
		return nil, cli.Usagef("invalid --backup: use s3://BUCKET/PREFIX or an absolute path, without spaces or special characters")
	case strings.HasPrefix(path.Clean(c.Backup)+"/", c.DataDir+"/"):
		return nil, cli.Usagef("invalid --backup: a backup inside %s would be lost with the data", c.DataDir)
	case c.Backup == "" && len(o.BackupEnv) > 0:
		return nil, cli.Usagef("--backup-env needs --backup")
	}
	for _, name := range slices.Sorted(maps.Keys(o.BackupEnv)) {
		if !variablePattern.MatchString(name) || !quotable(o.BackupEnv[name]) {
			return nil, cli.Usagef("invalid --backup-env %q: use a variable's name, and a value on one line without single quotes", name)
		}
		if c.BackupEnv == nil {
			c.BackupEnv = make(map[string]string)
		}
		c.BackupEnv[name] = o.BackupEnv[name]
	}
	if err := c.changeNames(o); err != nil {
		return nil, err
	}
	if c.Kubernetes != nil || o.Kubernetes != (Kubernetes{}) {
		return nil, c.changeKubernetes(o)
	}
	return c.changeHosts(o)
}

func (c *Cluster) changeNames(o Options) error {
	for i, text := range slices.Concat(o.Names, o.RemoveNames) {
		domain, wildcard := strings.CutPrefix(text, "*.")
		name, err := parseHost(domain)
		if err != nil || wildcard && net.ParseIP(name) != nil {
			return cli.Usagef("invalid name %q: use a DNS name, *.DOMAIN or an IP address, without a scheme or port", text)
		}
		if wildcard {
			name = "*." + name
		}
		switch at, remove := slices.Index(c.Names, name), i >= len(o.Names); {
		case remove && at < 0:
			return cli.Usagef("cannot remove the name %s: it was not added with --names", name)
		case remove:
			c.Names = slices.Delete(c.Names, at, at+1)
		case at < 0:
			c.Names = append(c.Names, name)
		}
	}
	return nil
}

func (c *Cluster) changeHosts(o Options) (added []Host, err error) {
	var given []string
	for i, text := range slices.Concat(o.Hosts, o.Remove) {
		address, err := parseHost(text)
		if err != nil {
			return nil, err
		}
		if slices.Contains(given, address) {
			return nil, cli.Usagef("host %s is given twice", address)
		}
		given = append(given, address)
		at := slices.IndexFunc(c.Hosts, func(h Host) bool { return h.Address == address })
		switch remove := i >= len(o.Hosts); {
		case remove && at < 0:
			return nil, cli.Usagef("cannot remove %s: the cluster has no such host", address)
		case remove:
			c.Hosts = slices.Delete(c.Hosts, at, at+1)
		case at < 0 && len(c.Hosts) >= hostsMax:
			return nil, cli.Usagef("too many hosts: the limit is %d", hostsMax)
		case at < 0:
			h := Host{address, c.unusedName(address)}
			c.Hosts, added = append(c.Hosts, h), append(added, h)
		}
	}
	if len(c.Hosts) < hostsMin {
		return nil, cli.Usagef("three replicas need at least three hosts, but the cluster would have %d; list them with --hosts A,B,C", len(c.Hosts))
	}
	return added, nil
}

// parseHost returns the canonical form of a DNS name or an IP address.
func parseHost(text string) (string, error) {
	host := strings.TrimSuffix(strings.ToLower(strings.TrimSpace(text)), ".")
	if ip, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")); err == nil {
		if ip = ip.Unmap(); ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != "" {
			return "", cli.Usagef("invalid host %q: use an address that clients and the other servers can reach", text)
		}
		return ip.String(), nil
	}
	labels := strings.Split(host, ".")
	numeric := strings.Trim(labels[len(labels)-1], "0123456789") == "" // A mistyped address.
	tooLong := len(host) > 253 || slices.ContainsFunc(labels, func(l string) bool { return len(l) > 63 })
	if numeric || tooLong || !dnsPattern.MatchString(host) {
		return "", cli.Usagef("invalid host %q: use a DNS name or an IP address, without a scheme or port", text)
	}
	if slices.Contains(ownNames, host) {
		return "", cli.Usagef("host %q has the name of a generated file; use its full name or its address", host)
	}
	return host, nil
}

// unusedName returns a server name: the first label of a DNS name if that is free, and otherwise the whole address.
func (c *Cluster) unusedName(address string) string {
	taken := func(name string) bool {
		return slices.ContainsFunc(c.Hosts, func(h Host) bool { return h.Name == name })
	}
	if label, _, _ := strings.Cut(address, "."); net.ParseIP(address) == nil && !taken(label) {
		return label
	}
	whole := strings.Trim(strings.NewReplacer(".", "-", ":", "-").Replace(address), "-")
	name := whole
	for n := 2; taken(name); n++ {
		name = whole + "-" + strconv.Itoa(n)
	}
	return name
}

// size returns the number of servers.
func (c Cluster) size() int {
	if c.Kubernetes != nil {
		return c.Kubernetes.Servers
	}
	return len(c.Hosts)
}

// RoutePort returns the port for the other servers.
func (c Cluster) RoutePort() int { return c.Port + 2000 }

// MonitorPort returns the port for monitoring and the console.
func (c Cluster) MonitorPort() int { return c.Port + 4000 }

// BackupPort returns the port for the continuous backup's metrics.
func (c Cluster) BackupPort() int { return c.Port + 4002 }

// BackupDir reports whether the backup target is a directory.
func (c Cluster) BackupDir() bool { return strings.HasPrefix(c.Backup, "/") }

// URLs returns the server list for clients.
func (c Cluster) URLs() string {
	if c.Kubernetes != nil {
		return c.urlOf("localhost") // The workstation connects through a port-forward.
	}
	urls := make([]string, len(c.Hosts))
	for i, h := range c.Hosts {
		urls[i] = "tls://" + h.At(c.Port)
	}
	return strings.Join(urls, ",")
}

// file returns the path of a file in the host's directory.
func (h Host) file(name string) string { return path.Join(h.Address, name) }

// At returns the host's address with a port.
func (h Host) At(port int) string { return net.JoinHostPort(h.Address, strconv.Itoa(port)) }

// Listen returns the address to bind. That is all interfaces, because the host may be behind NAT. Loopback hosts share
// one machine, so each binds only its own address.
func (h Host) Listen(port int) string {
	if h.Address == "localhost" || net.ParseIP(h.Address).IsLoopback() {
		return h.At(port)
	}
	return Host{Address: "0.0.0.0"}.At(port)
}
