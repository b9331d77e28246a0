package setup

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	kustomizationFile = "kustomization.yaml"
	userSecretPrefix  = secretsDir + "/user-"
)

// kvBlock matches cleat's own settings in the hosts' configuration, which the pods share.
var kvBlock = regexp.MustCompile(`(?ms)^kv \{$.*?^\}$`)

// renderKubernetes renders a file of templates/kubernetes. more are pairs of a placeholder and its value.
func (g *generator) renderKubernetes(name string, more ...string) []byte {
	return []byte(strings.NewReplacer(append(more,
		"{{name}}", g.ObjectName(),
		"{{namespace}}", g.Kubernetes.Namespace,
		"{{image}}", imageFields(g.Kubernetes.Image),
		"{{replicas}}", strconv.Itoa(g.Kubernetes.Servers),
		"{{domain}}", g.podDomain(),
		"{{port}}", strconv.Itoa(g.Port),
		"{{route_port}}", strconv.Itoa(g.RoutePort()),
		"{{monitor_port}}", strconv.Itoa(g.MonitorPort()),
	)...).Replace(string(g.render(path.Join(kubernetesDir, name), Host{}))))
}

// imageFields splits an image's reference into the fields of kustomize's "images".
func imageFields(image string) string {
	var version string
	name, sum, pinned := strings.Cut(image, "@")
	if at := strings.LastIndex(name, ":"); at > strings.LastIndex(name, "/") {
		name, version = name[:at], fmt.Sprintf(", newTag: %q", name[at+1:])
	}
	if pinned {
		version += fmt.Sprintf(", digest: %q", sum)
	}
	return fmt.Sprintf("newName: %q", name) + version
}

func (g *generator) deriveManifest(name string, more ...string) {
	g.derive(path.Join(kubernetesDir, name), public, g.renderKubernetes(name, more...))
}

// kustomization takes the place of configurations. Whatever a flag can change is in the kustomization file and the
// Secrets, so the operator may edit the other files.
func (g *generator) kustomization() {
	g.derive(applyFile, executable, g.renderKubernetes(applyFile))
	g.derive(kustomizationFile, public, g.renderKubernetes("overlay.yaml"))
	g.derive(path.Join(kubernetesDir, ignoreFile), public, []byte("/secrets/\n"))
	g.deriveManifest("statefulset.yaml")
	g.deriveManifest("services.yaml")
	g.deriveManifest("disruption-budget.yaml")
	g.deriveManifest(serverFile, "{{kv}}", string(kvBlock.Find(g.render(serverFile, Host{}))))
	g.copy(authorityFile, kubernetesDir, public)
	g.copy(usersFile, secretsDir, secret)
	g.copy(hashesFile, secretsDir, secret)
	g.derivePodLogin("admin", "localhost")

	var resources, backupSecrets string
	if g.Backup != "" {
		g.backupManifests()
		resources, backupSecrets = "\n  - backup.yaml", string(g.renderKubernetes("backup-secrets.yaml"))
	}
	for _, file := range g.userSecrets() {
		resources += "\n  - " + strings.TrimPrefix(file, kubernetesDir+"/")
	}
	g.deriveManifest(kustomizationFile, "{{resources}}", resources, "{{backup_secrets}}\n", backupSecrets)
	g.prometheusManifests()
	g.fail(g.checkChangesReachPods())
}

// recordRun puts the run's id into the manifests, so that a plain "kubectl apply -k" records it too.
func (g *generator) recordRun() {
	const name = "installed.yaml"
	g.set(path.Join(kubernetesDir, name), public, g.renderKubernetes(name, "{{id}}", g.state.Run))
}

// checkChangesReachPods returns an error if an edit would keep a new image, count, user or password from the pods.
func (g *generator) checkChangesReachPods() error {
	for _, name := range g.conflicts {
		if name == path.Join(kubernetesDir, kustomizationFile) || path.Dir(name) == secretsDir {
			return fmt.Errorf("%s was edited, so the pods would miss the change; move the edit to the top-level files, and delete this one", name)
		}
	}
	name := path.Join(kubernetesDir, serverFile)
	if text, _ := g.read(name); !includes(outline(string(text)), usersFile) {
		return fmt.Errorf("%s must include %s", name, usersFile)
	}
	return nil
}

func (g *generator) backupManifests() {
	var env string
	for _, name := range slices.Sorted(maps.Keys(g.BackupEnv)) {
		env += "\n" + name + "=" + g.BackupEnv[name]
	}
	g.derive(backupFile, secret, g.renderKubernetes(backupFile, "{{literal_env}}", env))
	g.copy(backupFile, secretsDir, secret)
	g.derivePodLogin("backup", g.serviceDomain())
	g.deriveManifest("backup.yaml")
}

func (c Cluster) urlOf(host string) string { return "tls://" + Host{Address: host}.At(c.Port) }

// podContext returns a user's context for a pod that has the authority in /etc/cleat.
func (g *generator) podContext(user, host string) []byte {
	text, err := json.MarshalIndent(map[string]string{
		"url": g.urlOf(host), "user": user, "password": g.passwords[user], "ca": "/etc/cleat/" + authorityFile,
	}, "", "  ")
	g.fail(err)
	return append(text, '\n')
}

// derivePodLogin derives a context that the cluster's own pods need. Without the password, the existing file stays.
func (g *generator) derivePodLogin(user, host string) {
	name := path.Join(secretsDir, user+".json")
	if g.passwords[user] != "" {
		g.derive(name, secret, g.podContext(user, host))
	} else if _, exists := g.read(name); !exists {
		g.fail(fmt.Errorf("%s/%s is missing, but %s needs it; put it back, or add --rotate-password %[2]s", passwordsDir, user, name))
	}
}

// currentUsers returns the users in users.conf that have a generated password.
func (g *generator) currentUsers() []string {
	text, _ := g.read(usersFile)
	fields := outline(string(text))
	return slices.DeleteFunc(slices.Sorted(maps.Keys(g.state.Hashes)), func(user string) bool { return entryOf(fields, user) == nil })
}

// userSecrets derives each user's Secret, deletes those of removed users, and returns the files that remain.
func (g *generator) userSecrets() (files []string) {
	ca, _ := g.read(authorityFile)
	encode := base64.StdEncoding.EncodeToString
	for _, user := range g.currentUsers() {
		name := userSecretPrefix + user + ".yaml"
		if password := g.passwords[user]; password != "" {
			g.derive(name, secret, g.renderKubernetes("user.yaml",
				"{{secret}}", g.UserSecret(user),
				"{{url}}", encode([]byte(g.urlOf(g.serviceDomain()))),
				"{{user}}", encode([]byte(user)),
				"{{password}}", encode([]byte(password)),
				"{{context}}", encode(g.podContext(user, g.serviceDomain())),
				"{{ca}}", encode(ca)))
		}
		if _, exists := g.read(name); exists {
			files = append(files, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(g.state.Digests)) {
		if strings.HasPrefix(name, userSecretPrefix) && !slices.Contains(files, name) {
			g.delete(name)
		}
	}
	return files
}
