package main

import (
	"crypto/tls"
	"fmt"
	"strings"
)

// usageText lists the options of a server. Names are nats-server's.
func usageText(exe string) string {
	text := usage
	if exe == serverName {
		text = asNATS.Replace(text)
	} else {
		exe = "cleat server"
	}
	return strings.ReplaceAll(text, "EXE", exe)
}

// asNATS takes the defaults away that this name does not have.
var asNATS = strings.NewReplacer(`; without a
                                     configuration file and without authentication: 127.0.0.1)`, ")",
	" (default without a configuration file: 127.0.0.1:8222)", "", " (default without a configuration file)", "")

const usage = `
Usage: EXE [options]

Server:
    -a, --addr, --net <host>         Listen for clients on this address (default: 0.0.0.0; without a
                                     configuration file and without authentication: 127.0.0.1)
    -p, --port <port>                Listen for clients on this port (default: 4222; -1: any free port)
    -n, --name, --server_name <name> Name of this server
    -P, --pid <file>                 Write the process id to this file
    -m, --http_port <port>           Monitoring over HTTP (default without a configuration file: 127.0.0.1:8222)
    -ms, --https_port <port>         Monitoring over HTTPS
        --console=<true|false>       Serve the web console at /console/ to everyone who can reach the monitoring
                                     port (true), or disable it (false)
    -c, --config <file>              Configuration file
    -t                               Check the configuration and exit
        --test_reload <file>         With -t, check that a reload could apply this file; exit with 3 if it needs a restart
        --probe <config|health>      Check that the server on this host uses this configuration, or is healthy, and exit
    -sl, --signal <signal>[=<pid>]   Send a signal to a running server: ldm, stop, quit, term, reopen, reload.
                                     <pid> is a process id, a pid file, or an id prefix followed by *
        --client_advertise <string>  Address to advertise to clients instead of the listen address
        --ports_file_dir <dir>       Write the ports in use to a file in this directory
        --strict-config              Reject settings that would otherwise be ignored
        --profile <port>             Serve Go profiles over HTTP

Storage:
    -js, --jetstream                 Enable JetStream (default without a configuration file)
    -sd, --store_dir <dir>           Data directory (default: cleat-data)
        --kv_storage <engine>        Engine for file storage: file (default) or rocksdb
        --stale_reads                Serve reads from any replica without confirmation; they may be stale
        --lease_reads                Give new buckets read leases: replicas serve linearizable reads locally
        --ignore-nats-server-data    Start even if the store_dir holds nats-server streams, and ignore them

Log:
    -l, --log <file>                 Log to this file
    -T, --logtime                    Add timestamps (default: true)
        --logtime_utc                Use UTC for timestamps
    -s, --syslog                     Log to the system log
    -r, --remote_syslog <addr>       Log to a remote system log (udp://localhost:514)
    -D, --debug                      Enable debug messages
    -V, --trace                      Trace the protocol
    -VV                              Trace the protocol, including the system account
    -DV, -DVV                        Enable debug messages and tracing
        --log_size_limit <bytes>     Rotate the log file at this size
        --max_traced_msg_len <bytes> Truncate traced messages to this length
        --log_format <format>        nats (default) or json

Authentication:
        --user <user>                User name required of clients
        --pass <password>            Password required of clients
        --auth <token>               Token required of clients

TLS:
        --tls                        Enable TLS without client certificates
        --tlscert <file>             Server certificate
        --tlskey <file>              Private key of the server certificate
        --tlsverify                  Enable TLS and require client certificates
        --tlscacert <file>           Certificate authority for client certificates

Cluster:
        --routes <url>[,<url>...]    Servers to connect to
        --cluster <url>              Listen for other servers on this URL (alias: --cluster_listen)
        --cluster_name <name>        Name of the cluster
        --no_advertise               Do not advertise other servers to clients
        --cluster_advertise <string> Address to advertise to other servers
        --min_replicas <n>           Give new buckets and streams at least this many replicas; 1 turns off
                                     the default of three for buckets and object stores
        --replace_after <time>       Rebuild the replicas of a lost server after this time (default: 10m; 0: never)
        --transfer_rate <size>       Limit snapshot transfers to this many bytes per second (default: 50M; 0: unlimited)
        --trust-local-data           Serve without the cluster's confirmation that the data is current (may be stale)
        --new-cluster                Prepare the empty data directory for a new cluster and exit (see kv.explicit_bootstrap)
        --hold-format                Keep the current format so that a rollback stays possible (see "cleat cluster upgrade")
        --connect_retries <number>   Number of attempts to connect to a discovered server

Help:
    -h, --help                       Show this help
    -v, --version                    Show the version
        --help_tls                   Show how to configure TLS

Examples:
    EXE -c cleat.conf
    EXE -c cleat.conf -t
`

// tlsUsageText tells of the tls block and what it can choose from.
func tlsUsageText() string {
	var b strings.Builder
	b.WriteString(`
A tls block in the configuration file:

    tls {
      cert_file: "./server.pem"
      key_file:  "./server-key.pem"
      ca_file:   "./ca.pem"      # certificate authority for client certificates
      verify:    true            # require client certificates
      timeout:   2
      min_version: "1.3"
      cipher_suites: [ "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256" ]
      curve_preferences: [ "X25519" ]
    }

Cipher suites for TLS 1.2 (those of TLS 1.3 are not configurable):
`)
	for _, s := range tls.CipherSuites() {
		if s.SupportedVersions[0] <= tls.VersionTLS12 {
			fmt.Fprintf(&b, "    %s\n", s.Name)
		}
	}
	b.WriteString("\nCurve preferences:\n")
	for _, name := range curveNames {
		fmt.Fprintf(&b, "    %s\n", name)
	}
	return b.String()
}

// curveNames are the names a tls block may prefer, strongest first.
var curveNames = []string{
	"SecP384r1MLKEM1024", "SecP256r1MLKEM768", "X25519MLKEM768", "X25519", "CurveP256", "CurveP384", "CurveP521",
}
