package config

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Flags is a command line. It has nats-server's names, with one dash or two, and a few of our own
// for what a configuration file says in the kv block.
type Flags struct {
	ConfigFile string
	Check      bool   // check the configuration and exit
	TestReload string // with Check: also check that this file could be reloaded
	Probe      string // "config" or "health": ask the running server and exit
	NewCluster bool   // prepare the data directory for a new cluster and exit
	Signal     string // send this signal to a running server and exit
	Version    bool
	Help       bool
	HelpTLS    bool
	Strict     bool // what would be ignored with a warning is an error
	// AsNATS leaves off what nobody asked for, as nats-server does, when there is no file: JetStream,
	// monitoring, and staying on this machine.
	AsNATS bool
	// IgnoreForeign lets a server begin on a directory that has data of nats-server and none of its own.
	IgnoreForeign bool
	// HoldFormat keeps the cluster at its current format until the upgrade is finalized. It is not a setting of the
	// file, because the release that one may roll back to would reject it.
	HoldFormat bool

	// TrustLocalData overrides the protection against rolled-back disks for one run. It is deliberately not a setting of
	// the configuration file.
	TrustLocalData bool
	Args           []string // what is left

	// ImageVolume is the container image's data directory. Only the image's environment sets it.
	ImageVolume string
	Bare        bool // the command line is empty

	// Defaults replace the built-in ones for an embedded server, and in the container image. No flag sets them.
	Defaults Defaults

	// overrides change what the file said, in the order of the command line. They cannot be applied
	// before the file is read.
	overrides  []func(*Config)
	monitorSet bool
	routesSet  bool
	tls        tlsFlags
	auth       authFlags
	invalid    error // of a value that package flag would show with the password in it
}

// Defaults are used where neither a flag nor the file gives a value. A zero field keeps the built-in default.
type Defaults struct {
	Host, StoreDir string
	Port           int
}

// tlsFlags together make one TLS block.
type tlsFlags struct {
	on, off bool // -tls, -tls=false
	given   bool // any of the others
	TLS
}

// authFlags take the place of what the authorization block says.
type authFlags struct{ user, password, token string }

// ParseFlags reads a command line, without the program's name.
func ParseFlags(name string, args []string) (*Flags, error) {
	f := &Flags{ImageVolume: os.Getenv(envImageVolume), Bare: len(args) == 0}
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(io.Discard) // The caller prints the error, and the usage if asked for.
	if s := os.Getenv(envHoldFormat); s != "" {
		var err error
		if f.HoldFormat, err = strconv.ParseBool(s); err != nil {
			return nil, fmt.Errorf("environment %s should be a boolean, got %q", envHoldFormat, s)
		}
	}
	f.declare(fs)
	err := fs.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		f.Help = true
		return f, nil
	}
	if err != nil {
		return nil, cmp.Or(f.invalid, unknownFlag(fs, err))
	}
	f.Args = fs.Args()
	return f, swallowedFlag(fs, args[:len(args)-len(f.Args)])
}

// swallowedFlag returns an error if a flag has taken the next flag as its value, as in "-sd -js".
func swallowedFlag(fs *flag.FlagSet, args []string) error {
	for i := 0; i+1 < len(args); i++ {
		f := fs.Lookup(strings.TrimLeft(args[i], "-"))
		if f == nil {
			continue // It has the form -name=value.
		}
		if b, ok := f.Value.(interface{ IsBoolFlag() bool }); ok && b.IsBoolFlag() {
			continue
		}
		i++
		if next, _, _ := strings.Cut(args[i], "="); strings.HasPrefix(next, "-") && fs.Lookup(strings.TrimLeft(next, "-")) != nil {
			return fmt.Errorf("%s needs a value, but is followed by the flag %s; if that is the value, write %[1]s=VALUE", args[i-1], next)
		}
	}
	return nil
}

// unknownFlag adds to the complaint about an option that does not exist the one that was probably meant.
func unknownFlag(fs *flag.FlagSet, err error) error {
	name, ok := strings.CutPrefix(err.Error(), "flag provided but not defined: -")
	if !ok {
		return err
	}
	var known []string
	fs.VisitAll(func(f *flag.Flag) { known = append(known, f.Name) })
	if near := Nearest(strings.TrimLeft(name, "-"), known); near != "" {
		return fmt.Errorf("%w, did you mean -%s?", err, near)
	}
	return err
}

// spellings returns each name of a flag with underscores and with dashes between its words.
func spellings(names []string) (all []string) {
	for _, n := range names {
		all = append(all, strings.ReplaceAll(n, "-", "_"), strings.ReplaceAll(n, "_", "-"))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// direct declares names of a flag that is not part of the configuration.
func direct[T any](declare func(*T, string, T, string), dst *T, names ...string) {
	for _, n := range spellings(names) {
		declare(dst, n, *dst, "")
	}
}

// override declares names of a flag whose value, once read, changes the configuration.
func override[T any](f *Flags, fs *flag.FlagSet, read func(string) (T, error), set func(*Config, T), names ...string) {
	for _, n := range spellings(names) {
		take := func(s string) error {
			t, err := read(s)
			if err == nil {
				f.overrides = append(f.overrides, func(c *Config) { set(c, t) })
			} else if shown := RedactURL(s); shown != s {
				f.invalid = fmt.Errorf("invalid value %q for flag -%s: %w", shown, n, err)
			}
			return err
		}
		if _, ok := any(*new(T)).(bool); ok {
			fs.BoolFunc(n, "", take)
		} else {
			fs.Func(n, "", take)
		}
	}
}

func (f *Flags) declare(fs *flag.FlagSet) {
	direct(fs.StringVar, &f.ConfigFile, "c", "config")
	direct(fs.StringVar, &f.Signal, "sl", "signal")
	direct(fs.BoolVar, &f.Check, "t")
	direct(fs.StringVar, &f.TestReload, "test_reload")
	fs.Func("probe", "", func(s string) (err error) {
		f.Probe, err = word("config", "health")(s)
		return err
	})
	direct(fs.BoolVar, &f.NewCluster, "new-cluster")
	direct(fs.BoolVar, &f.Version, "v", "version")
	direct(fs.BoolVar, &f.HelpTLS, "help_tls")
	direct(fs.BoolVar, &f.Strict, "strict-config")
	direct(fs.BoolVar, &f.IgnoreForeign, "ignore-nats-server-data")
	direct(fs.BoolVar, &f.HoldFormat, "hold-format")
	direct(fs.BoolVar, &f.TrustLocalData, "trust-local-data")
	direct(fs.StringVar, &f.auth.user, "user")
	direct(fs.StringVar, &f.auth.password, "pass")
	direct(fs.StringVar, &f.auth.token, "auth")

	override(f, fs, text, func(c *Config, s string) { c.Host = s }, "a", "addr", "net")
	override(f, fs, number, func(c *Config, n int) { c.Port = n }, "p", "port")
	override(f, fs, text, func(c *Config, s string) { c.ServerName = s }, "n", "name", "server_name")
	override(f, fs, text, func(c *Config, s string) { c.ClientAdvertise = s }, "client_advertise")
	override(f, fs, text, func(c *Config, s string) { c.PidFile = s }, "P", "pid")
	override(f, fs, text, func(c *Config, s string) { c.PortsFileDir = s }, "ports_file_dir")
	override(f, fs, number, func(c *Config, n int) { c.Monitor.Port, f.monitorSet = n, true }, "m", "http_port")
	override(f, fs, number, func(c *Config, n int) { c.Monitor.HTTPSPort, f.monitorSet = n, true }, "ms", "https_port")
	override(f, fs, number, func(c *Config, n int) { c.ProfPort = n }, "profile")

	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.JetStream.Enabled = on }, "js", "jetstream")
	override(f, fs, text, func(c *Config, s string) { c.JetStream.StoreDir = s }, "sd", "store_dir")
	override(f, fs, word(StorageFile, StorageRocksDB), func(c *Config, s string) { c.KV.Storage = s }, "kv_storage")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.KV.StaleReads = on }, "stale_reads")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.KV.LeaseReads = on }, "lease_reads")
	override(f, fs, asReplicas, func(c *Config, n int) { c.KV.MinReplicas = n }, "min_replicas")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Monitor.Console = strconv.FormatBool(on) }, "console")
	// Accepted since scripts have them; there is nothing to set.
	override(f, fs, strconv.Atoi, func(*Config, int) {}, "max_traced_msg_len", "connect_retries")
	f.declareLog(fs)
	f.declareCluster(fs)
	f.declareTLS(fs)
}

func (f *Flags) declareLog(fs *flag.FlagSet) {
	bytes := func(s string) (int64, error) { return strconv.ParseInt(s, 10, 64) }
	override(f, fs, text, func(c *Config, s string) { c.Log.File = s }, "l", "log")
	override(f, fs, bytes, func(c *Config, n int64) { c.Log.FileSizeLimit = n }, "log_size_limit")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Log.Time = on }, "T", "logtime")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Log.TimeUTC = on }, "logtime_utc")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Log.Syslog = on }, "s", "syslog")
	override(f, fs, text, func(c *Config, s string) { c.Log.RemoteSyslog = s }, "r", "remote_syslog")
	override(f, fs, word(LogFormatNATS, LogFormatJSON), func(c *Config, s string) { c.Log.Format = s }, "log_format")

	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Log.Debug = on }, "D", "debug")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Log.Trace = on }, "V", "VV", "trace")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Log.Debug, c.Log.Trace = on, on }, "DV", "DVV")
}

func (f *Flags) declareCluster(fs *flag.FlagSet) {
	override(f, fs, routeList, func(c *Config, r []*url.URL) { c.Cluster.Routes, f.routesSet = r, len(r) > 0 }, "routes")
	override(f, fs, clusterListen, func(c *Config, l clusterAddress) {
		c.Cluster.Host, c.Cluster.Port = l.host, l.port
		c.Cluster.User, c.Cluster.Password = l.user, l.password
	}, "cluster", "cluster_listen")
	override(f, fs, text, func(c *Config, s string) { c.Cluster.Name = s }, "cluster_name")
	override(f, fs, text, func(c *Config, s string) { c.Cluster.Advertise = s }, "cluster_advertise")
	override(f, fs, time.ParseDuration, func(c *Config, d time.Duration) { c.Cluster.ReplaceAfter = never(d) }, "replace_after")
	override(f, fs, func(s string) (int64, error) { return asTransferRate(s) }, func(c *Config, n int64) { c.Cluster.TransferRate = n }, "transfer_rate")
	override(f, fs, strconv.ParseBool, func(c *Config, on bool) { c.Cluster.NoAdvertise = on }, "no_advertise")
}

func (f *Flags) declareTLS(fs *flag.FlagSet) {
	file := func(name string, dst *string) {
		fs.Func(name, "", func(s string) error { *dst, f.tls.given = s, true; return nil })
	}
	file("tlscert", &f.tls.CertFile)
	file("tlskey", &f.tls.KeyFile)
	file("tlscacert", &f.tls.CAFile)
	fs.BoolFunc("tlsverify", "", func(s string) (err error) {
		if f.tls.Verify, f.tls.VerifyOptional = false, strings.EqualFold(s, "optional"); !f.tls.VerifyOptional {
			f.tls.Verify, err = strconv.ParseBool(s)
		}
		f.tls.given = true
		return err
	})
	fs.BoolFunc("tls", "", func(s string) (err error) {
		f.tls.on, err = strconv.ParseBool(s)
		f.tls.off = !f.tls.on
		return err
	})
}

// text accepts any string.
func text(s string) (string, error) { return s, nil }

// number reads a whole number.
func number(s string) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil {
		return 0, errors.New("should be a number")
	}
	return n, nil
}

// word accepts one of a few strings.
func word(words ...string) func(string) (string, error) {
	return func(s string) (string, error) {
		if !slices.Contains(words, s) {
			return "", fmt.Errorf("should be one of %q", words)
		}
		return s, nil
	}
}

// routeList reads URLs with commas between them. None clears what the file says.
func routeList(s string) ([]*url.URL, error) {
	var out []*url.URL
	for part := range strings.SplitSeq(s, ",") {
		if strings.TrimSpace(part) == "" {
			continue
		}
		u, err := parseRoute(part)
		if err != nil {
			return nil, err
		}
		out = append(out, u)
	}
	return out, nil
}

// clusterAddress is what the URL of the peer listener says.
type clusterAddress struct {
	host, user, password string
	port                 int
}

// clusterListen reads nats://user:password@host:port. Nothing turns clustering off.
func clusterListen(s string) (a clusterAddress, err error) {
	if s == "" {
		return a, nil
	}
	// A URL cannot have a negative port.
	random := strings.HasSuffix(s, ":-1")
	u, err := parseURL(strings.TrimSuffix(s, ":-1") + map[bool]string{true: ":0"}[random])
	if err != nil {
		return a, fmt.Errorf("%w%s", err, urlHint(s))
	}
	host, port, err := net.SplitHostPort(u.Host)
	if err != nil {
		return a, err
	}
	a.host = host
	if a.port, err = strconv.Atoi(port); err != nil {
		return a, err
	}
	if random {
		a.port = PortRandom
	}
	if u.User != nil {
		var ok bool
		a.user = u.User.Username()
		if a.password, ok = u.User.Password(); !ok {
			return a, errors.New("expected cluster password to be set")
		}
	}
	return a, nil
}

// Environment variables for our own settings. Flags come before them, they before the file.
const (
	envStorage    = "CLEAT_STORAGE"
	envStaleReads = "CLEAT_STALE_READS"
	envLeaseReads = "CLEAT_LEASE_READS"
	envReplicas   = "CLEAT_MIN_REPLICAS"
	envReplace    = "CLEAT_REPLACE_AFTER"
	envTransfers  = "CLEAT_TRANSFER_RATE"
	envLogFormat  = "CLEAT_LOG_FORMAT"
	envConsole    = "CLEAT_CONSOLE"
	envHoldFormat = "CLEAT_HOLD_FORMAT"

	envImageVolume = "CLEAT_IMAGE_VOLUME"
)

// apply changes what the file said to what the environment and the command line say.
func (f *Flags) apply(l *loader) error {
	c := l.cfg
	if err := c.applyEnv(); err != nil {
		return err
	}
	for _, o := range f.overrides {
		o(c)
	}
	if f.routesSet && !c.Cluster.Enabled() && c.Cluster.Host == "" {
		return errors.New("solicited routes require cluster capabilities, e.g. --cluster")
	}
	if a := f.auth; a.user != "" {
		l.auth.user, l.auth.password = a.user, a.password
	}
	if f.auth.token != "" {
		l.auth.token = f.auth.token
	}
	return f.tls.apply(c)
}

func (c *Config) applyEnv() (err error) {
	if s := os.Getenv(envStorage); s != "" {
		if c.KV.Storage, err = word(StorageFile, StorageRocksDB)(s); err != nil {
			return fmt.Errorf("environment %s %w", envStorage, err)
		}
	}
	if s := os.Getenv(envStaleReads); s != "" {
		if c.KV.StaleReads, err = strconv.ParseBool(s); err != nil {
			return fmt.Errorf("environment %s should be a boolean, got %q", envStaleReads, s)
		}
	}
	if s := os.Getenv(envLeaseReads); s != "" {
		if c.KV.LeaseReads, err = strconv.ParseBool(s); err != nil {
			return fmt.Errorf("environment %s should be a boolean, got %q", envLeaseReads, s)
		}
	}
	if s := os.Getenv(envConsole); s != "" {
		on, err := strconv.ParseBool(s)
		if err != nil {
			return fmt.Errorf("environment %s should be a boolean, got %q", envConsole, s)
		}
		c.Monitor.Console = strconv.FormatBool(on)
	}
	if s := os.Getenv(envReplicas); s != "" {
		if c.KV.MinReplicas, err = asReplicas(s); err != nil {
			return fmt.Errorf("environment %s %w", envReplicas, err)
		}
	}
	if s := os.Getenv(envReplace); s != "" {
		d, err := time.ParseDuration(s)
		if err != nil {
			return fmt.Errorf("environment %s should be a duration like \"10m\", got %q", envReplace, s)
		}
		c.Cluster.ReplaceAfter = never(d)
	}
	if s := os.Getenv(envTransfers); s != "" {
		if c.Cluster.TransferRate, err = asTransferRate(s); err != nil {
			return fmt.Errorf("environment %s %w", envTransfers, err)
		}
	}
	if s := os.Getenv(envLogFormat); s != "" {
		if c.Log.Format, err = word(LogFormatNATS, LogFormatJSON)(s); err != nil {
			return fmt.Errorf("environment %s %w", envLogFormat, err)
		}
	}
	return nil
}

func asReplicas(s string) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 || n > replicasMax {
		return 0, fmt.Errorf("should be a number from 1 to %d, got %q", replicasMax, s)
	}
	return n, nil
}

func (t *tlsFlags) apply(c *Config) error {
	switch {
	case t.off:
		c.TLS = nil
		return nil
	case !t.on && !t.given:
		return nil
	case t.CertFile == "":
		return errors.New("TLS Server certificate must be present and valid")
	case t.KeyFile == "":
		return errors.New("TLS Server private key must be present and valid")
	}
	own := t.TLS
	if _, err := own.ServerConfig(); err != nil {
		return err
	}
	c.TLS = &own
	return nil
}
