package setup

import (
	"embed"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

//go:embed templates
var templateFiles embed.FS

// render fills in a template's placeholders. A list or an optional line begins with its own line break.
// It avoids text/template, which would stop the linker from dropping unused methods.
func (g *generator) render(name string, h Host) []byte {
	text, err := templateFiles.ReadFile("templates/" + name + ".tmpl")
	g.fail(err)

	const target = "\n          - \"%s\""
	var job, env string
	if g.Backup != "" {
		job = fmt.Sprintf("\n  - job_name: cleat-backup\n    static_configs:\n      - labels: { cleat_cluster: %q }\n        targets:", g.Name) +
			g.eachHost(target, g.BackupPort())
	}
	for _, variable := range slices.Sorted(maps.Keys(g.BackupEnv)) {
		env += fmt.Sprintf("\n%s='%s'", variable, g.BackupEnv[variable])
	}
	retain, retainInWords := "24h", "a day"
	if g.state.Week {
		retain, retainInWords = "7d", "a week"
	}
	var plainOption, plainArgument string
	if g.state.Plain {
		plainOption, plainArgument = " --unencrypted", " --unencrypted,"
	}
	return []byte(strings.NewReplacer(
		"{{cluster}}", g.Name,
		"{{server}}", h.Name,
		"{{host}}", h.Address,
		"{{data_dir}}", g.DataDir,
		"{{retain}}", retain,
		"{{retain_in_words}}", retainInWords,
		"{{listen}}", h.Listen(g.Port),
		"{{advertise}}", h.At(g.Port),
		"{{monitor_listen}}", h.Listen(g.MonitorPort()),
		"{{route_listen}}", h.Listen(g.RoutePort()),
		"{{route_advertise}}", h.At(g.RoutePort()),
		"{{routes}}", g.eachHost("\n  \"nats://%s\"", g.RoutePort()),
		"{{targets}}", g.eachHost(target, g.MonitorPort()),
		"{{urls}}", g.URLs(),
		"{{monitor}}", h.At(g.MonitorPort()),
		"{{backup_password}}", g.passwords["backup"],
		"{{backup_target}}", g.Backup,
		"{{backup_port}}", strconv.Itoa(g.BackupPort()),
		"{{plain_option}}", plainOption,
		"{{plain_argument}}", plainArgument,
		"{{backup_env}}", env,
		"{{backup_job}}", job,
	).Replace(string(text)))
}

// eachHost formats every host's address with the port, and concatenates the results.
func (g *generator) eachHost(format string, port int) string {
	var b strings.Builder
	for _, h := range g.Hosts {
		fmt.Fprintf(&b, format, h.At(port))
	}
	return b.String()
}
