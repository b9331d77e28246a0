package main

import (
	"fmt"
	"os"
	"strings"

	"github.com/cleatkv/cleat/internal/monitor/console"
	"github.com/cleatkv/cleat/internal/node"
)

// self is how the user has called this program, so that suggested commands work as typed.
func self() string {
	if strings.ContainsAny(os.Args[0], " \t'\"\\$&;()*?<>|") {
		return "'" + strings.ReplaceAll(os.Args[0], "'", `'\''`) + "'"
	}
	return os.Args[0]
}

// invite logs what to do with a server that was started without a configuration: somebody tries it out.
func invite(info func(string), p node.Ports, withConsole bool) {
	info("Try it, in another terminal:")
	if url := p.Nats[0]; url != fmt.Sprintf("nats://%s:%d", devHost, devClientPort) {
		info("  export NATS_URL=" + url)
	}
	info("  " + self() + " kv add my_kv_store")
	info("  " + self() + ` kv put my_kv_store greeting "hello world"`)
	switch {
	case len(p.Monitoring) == 0:
	case withConsole:
		info("Your buckets, in a browser: " + p.Monitoring[0] + console.Prefix)
	default:
		info("Monitoring, for your browser: " + p.Monitoring[0])
	}
}
