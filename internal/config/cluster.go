package config

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// clusterReader reads how servers find each other.
type clusterReader struct {
	authReader
	c *Cluster
}

func (r clusterReader) read(v value) {
	if !r.isBlock(v, "cluster") {
		return
	}
	c := r.c
	const isolate = "routes carry replication traffic for all accounts"
	const tuning = "cleat does not need this tuning setting"
	r.block(v, fields{
		"name":                        r.name(&c.Name, "cluster name cannot contain spaces"),
		"listen":                      r.listen(&c.Host, &c.Port),
		"port":                        r.port(&c.Port),
		"host net":                    r.str(&c.Host),
		"authorization":               r.authorization,
		"routes":                      r.routes,
		"tls":                         tlsReader{reader: r.reader, routes: true}.into(&c.TLS),
		"cluster_advertise advertise": r.str(&c.Advertise),
		"no_advertise":                r.boolean(&c.NoAdvertise),
		"connect_retries":             r.ignore(tuning),
		"connect_backoff":             r.ignore(tuning),
		"pool_size":                   r.ignore(tuning),
		"ping_interval":               r.ignore(tuning),
		"ping_max":                    r.ignore(tuning),
		"write_deadline":              r.ignore(tuning),
		"write_timeout":               r.ignore(tuning),
		"compression":                 r.compression,
		"accounts":                    r.ignore(isolate),
		"permissions":                 r.refuse(isolate + ", so the filter cannot be enforced"),
	}, unknownField)
}

// authorization reads the one user that other servers name themselves by.
func (r clusterReader) authorization(v value) {
	a := r.authReader.read(v)
	c := r.c
	switch {
	case a.users != nil:
		r.fail(v, "Cluster authorization does not allow multiple users")
	case a.token != "":
		r.fail(v, "Cluster authorization does not support tokens")
	default:
		c.User, c.Password, c.AuthTimeout = a.user, a.password, a.timeout
	}
}

// routes reads the URLs of the other servers; the own one may be among them.
func (r clusterReader) routes(v value) {
	var urls []string
	r.strs(&urls)(v)
	seen := make(map[string]bool)
	for _, s := range urls {
		if seen[s] {
			r.misuse(v, "Duplicate route entry detected: %s", s)
			continue
		}
		seen[s] = true
		u, err := parseRoute(s)
		if err != nil {
			r.fail(v, "%v", err)
			continue
		}
		r.c.Routes = append(r.c.Routes, u)
	}
}

// compression accepts any mode; only the modes that do not compress are what happens.
func (r clusterReader) compression(v value) {
	switch v.raw {
	case "off", "disabled", "accept", "not supported":
		return
	}
	r.ignore("traffic between servers is not compressed")(v)
}

// finishCluster says what nats-server does not: servers without a port for each other are no cluster, whatever their routes
// name. Each would take writes of its own.
func (l *loader) finishCluster() {
	if c := l.cfg; c.KV.MinReplicas > 1 && !c.Cluster.Enabled() {
		l.warn(value{}, "kv.min_replicas has no effect on a standalone server, where every bucket has one replica")
	}
	if c := &l.cfg.Cluster; len(c.Routes) > 0 && !c.Enabled() {
		l.hazard(value{}, "cluster.routes is set, but this server is standalone because it has no cluster port: "+
			"set cluster.port, for example to 6222, pass --cluster, or remove the routes")
	}
}

// checkAdvertise validates the advertised address. It is no URL: a password in it would be advertised as well.
func checkAdvertise(field, s string) error {
	host := s
	if h, port, err := net.SplitHostPort(s); err == nil {
		host = h
		if n, err := strconv.Atoi(port); err != nil || n > 65535 {
			host = ""
		}
	}
	if _, err := netip.ParseAddr(strings.Trim(host, "[]")); err != nil && strings.ContainsAny(host, ":/@ ") || host == "" && s != "" {
		return fmt.Errorf("%s is %q, but must be host:port or a host", field, RedactURL(s))
	}
	return nil
}
