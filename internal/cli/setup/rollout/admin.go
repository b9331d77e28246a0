package rollout

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/cli/setup"
	"github.com/cleatkv/cleat/internal/cli/setup/preflight"
)

// logins returns the contexts of admin. While a new password is being installed, a server may know only the previous one.
func (r *Rollout) logins() []string {
	return slices.DeleteFunc([]string{setup.Context("admin"), setup.PreviousAdminFile}, func(name string) bool { return r.read(name) == "" })
}

// writeAuthorities fills and closes the file that admin trusts. The context's authority is needed if the servers show clients
// a company certificate, and the directory's own because a copied context names a file of the original directory.
func (r *Rollout) writeAuthorities(f *os.File) error {
	named, _ := os.ReadFile(cli.ContextCA(filepath.Join(r.Dir, setup.Context("admin"))))
	_, err := f.WriteString(r.read("ca.pem") + "\n" + string(named))
	return errors.Join(err, f.Close())
}

// admin runs "cleat cluster". The shell's own login must not override the context.
func (r *Rollout) admin(ctx context.Context, login string, args ...string) (output string, code int) {
	args = append(args, "--context", filepath.Join(r.Dir, login), "--tlsca", r.authorities)
	cmd := exec.CommandContext(ctx, "cleat", append([]string{"cluster"}, args...)...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "NATS_") })
	out, err := cmd.CombinedOutput()
	if err != nil && len(out) == 0 {
		return err.Error(), -1
	}
	return strings.TrimSpace(string(out)), cmd.ProcessState.ExitCode()
}

func (r *Rollout) okToStop(ctx context.Context, server string) (string, bool) {
	var refusals []string
	args := []string{"ok-to-stop", server}
	if r.AcceptMemoryLoss {
		args = append(args, clusterview.AcceptMemoryLossFlag)
	}
	for _, login := range r.logins() {
		output, code := r.admin(ctx, login, args...)
		if code == 0 {
			return output, true
		}
		refusals = append(refusals, output)
	}
	return strings.Join(refusals, "\n"), false
}

// checkMemory refuses the restarts of these hosts if any would empty a bucket, so that a rollout does not stop halfway. If the
// cluster does not answer, okToStop refuses.
func (r *Rollout) checkMemory(ctx context.Context, steps []step) error {
	if !r.rolling() || r.AcceptMemoryLoss {
		return nil
	}
	v := r.view(ctx)
	if v == nil {
		return nil
	}
	var emptied []clusterview.StreamName
	for _, s := range steps {
		emptied = append(emptied, v.Emptied(s.Name)...)
	}
	return clusterview.RefuseEmptying(emptied)
}

// healthy runs the final check. Any warning is expected if only some hosts were installed. A quota that is nearly full
// has nothing to do with the rollout.
func (r *Rollout) healthy(ctx context.Context, servers int) (string, bool) {
	output, code := r.admin(ctx, setup.Context("admin"), "check", "--servers", strconv.Itoa(servers))
	if code != clusterview.Warning {
		return output, code == clusterview.OK
	}
	if len(r.Only) > 0 {
		return output, true
	}
	v := r.view(ctx)
	return output, v != nil && onlyQuotas(v.Problems(clusterview.Expectations{Servers: servers, Lag: clusterview.LagMax}))
}

// onlyQuotas reports whether there are problems, and all of them are about quotas, space or sweeps. An empty list means that
// the check's warning is already outdated. The caller then repeats the check, so that the operator does not see that warning as
// the final result.
func onlyQuotas(problems []clusterview.Problem) bool {
	return len(problems) > 0 && !slices.ContainsFunc(problems, func(p clusterview.Problem) bool {
		return p.Kind != clusterview.KindQuota && p.Kind != clusterview.KindSpace && p.Kind != clusterview.KindSweep
	})
}

// runningCluster returns the value of preflight.Check.Cluster. A single server does not count, because it may be the
// one with the wrong data.
func (r *Rollout) runningCluster(ctx context.Context) string {
	if !r.rolling() {
		return ""
	}
	v := r.view(ctx)
	if v == nil || v.Meta == nil || v.Meta.Leader == "" || v.Meta.Size < 2 {
		return ""
	}
	return cmp.Or(v.ID, preflight.UnknownCluster)
}

// view returns the state of the cluster, or nil if it does not answer.
func (r *Rollout) view(ctx context.Context) *clusterview.View {
	for _, login := range r.logins() {
		o := cli.Options{Context: filepath.Join(r.Dir, login), Timeout: 5 * time.Second}
		o.CA = r.authorities
		session, err := o.Connect(ctx, io.Discard)
		if err != nil {
			continue
		}
		v, err := clusterview.Client{Client: kvclient.Client{Session: session}}.Fetch(ctx)
		session.Close()
		if err == nil {
			return v
		}
	}
	return nil
}
