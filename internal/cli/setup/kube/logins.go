package kube

import (
	"context"
	"encoding/base64"
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cli/setup"
)

// A server accepts one password for a user, and gets a new one by a restart. The user's Secret therefore changes in the
// middle of a rollout, so that it has the password of the majority wherever that stops.

func (a *applier) isLogin(m manifest) bool {
	return m["kind"] == "Secret" && slices.Contains(a.UserSecrets, nameOf(m))
}

// publishLogins applies the users' Secrets if a majority of the servers accepts them.
func (a *applier) publishLogins(ctx context.Context, s state) error {
	accepting := 0
	for i := range a.replicas {
		if s.pods[i].ready() && !s.oldRevision(i) {
			accepting++
		}
	}
	logins := a.want.without(func(m manifest) bool { return !a.isLogin(m) })
	if a.published || 2*accepting <= a.replicas || len(logins) == 0 {
		return nil
	}
	if err := a.checkAncestry(ctx); err != nil {
		return err
	}
	err := a.send(ctx, logins, "apply")
	a.published = err == nil
	return err
}

// reportLogins names the users that a stopped rollout affects.
func (a *applier) reportLogins(ctx context.Context, s state) {
	secrets, err := a.list(ctx, "secrets", a.selector(managerLabel, manager))
	if err != nil {
		a.say("Warning: cannot tell which users are affected: %v", err)
		return
	}
	if users := disputedUsers(s, secrets); len(users) > 0 {
		a.say("The servers disagree on these users, so a valid login can fail and a revoked one can succeed: %s", strings.Join(users, ", "))
	}
	if users := a.unpublishedUsers(secrets); len(users) > 0 {
		a.say("The Secrets of these users get their new passwords only when a majority of the servers accepts them: %s", strings.Join(users, ", "))
	}
}

// decode returns a value of a Secret. Kubernetes has validated it.
func decode(value string) string {
	data, _ := base64.StdEncoding.DecodeString(value)
	return string(data)
}

// unpublishedUsers returns the users whose Secret is missing or has another password than the directory.
func (a *applier) unpublishedUsers(secrets []object) (users []string) {
	live := map[string]string{}
	for _, o := range secrets {
		live[o.Metadata.Name] = decode(o.Data["password"])
	}
	for _, m := range a.want.all {
		if a.isLogin(m) && live[nameOf(m)] != decode(field[string](m, "data", "password")) {
			users = append(users, decode(field[string](m, "data", "user")))
		}
	}
	return users
}

// disputedUsers returns the users that some pod lacks, or knows with another password than the others.
func disputedUsers(s state, secrets []object) []string {
	var versions []map[string]string
	for _, o := range secrets {
		if hashes := setup.PasswordHashes(decode(o.Data["hashes.conf"])); len(hashes) > 0 && s.mounts(o.Metadata.Name) {
			versions = append(versions, hashes)
		}
	}
	disputed := map[string]bool{}
	for _, hashes := range versions {
		for user, hash := range hashes {
			if slices.ContainsFunc(versions, func(other map[string]string) bool { return other[user] != hash }) {
				disputed[user] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(disputed))
}

// mounts reports whether a server's pod has the files of a Secret.
func (s state) mounts(secret string) bool {
	for _, p := range s.pods {
		for _, v := range p.Spec.Volumes {
			for _, source := range v.Projected.Sources {
				if source.Secret.Name == secret {
					return true
				}
			}
		}
	}
	return false
}
