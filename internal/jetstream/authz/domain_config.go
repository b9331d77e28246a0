package authz

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// streamAccess is the part of a stream's configuration that reads or writes other subjects.
type streamAccess struct {
	Name      string                `json:"name"`
	Subjects  []string              `json:"subjects"`
	Mirror    *api.StreamSource     `json:"mirror"`
	Sources   []*api.StreamSource   `json:"sources"`
	Transform *api.SubjectTransform `json:"subject_transform"`
	Republish *api.Republish        `json:"republish"`
	Metadata  map[string]string     `json:"metadata"`
}

// DeniedConfigInOtherDomain reports whether a request must be denied because it configures a stream, consumer or backup,
// in another JetStream domain, to read or write subjects that are forbidden to the sender. The sender's server has to
// check this, because the other domain knows only the permissions of the leaf connection. For an update it checks all
// settings, not just the changed ones, because the stream's current configuration is unknown here.
func DeniedConfigInOtherDomain(p *auth.Permissions, a *broker.Account, subj string, body []byte) bool {
	rest, ok := strings.CutPrefix(subj, "$JS.")
	if !ok {
		return false
	}
	domain, rest, _ := strings.Cut(rest, ".")
	if rest, ok = strings.CutPrefix(rest, "API."); !ok {
		return false
	}
	// Ignore decoding errors, because the other server refuses a malformed body. The part that did decode is still
	// checked, in case that server is more lenient.
	decode := func(into any) { _ = json.NewDecoder(bytes.NewReader(body)).Decode(into) }
	d := otherDomain{p, a, "$JS." + domain + ".API."}
	switch {
	case strings.HasPrefix(rest, "STREAM.CREATE."), strings.HasPrefix(rest, "STREAM.UPDATE."):
		var cfg streamAccess
		decode(&cfg)
		return !d.mayConfigure(subject.Token(rest, 3), &cfg, strings.HasPrefix(rest, "STREAM.CREATE."))
	case strings.HasPrefix(rest, "STREAM.RESTORE."):
		var req struct{ Config streamAccess }
		decode(&req)
		return !d.mayConfigure(subject.Token(rest, 3), &req.Config, true)
	case strings.HasPrefix(rest, "CONSUMER.CREATE."), strings.HasPrefix(rest, "CONSUMER.DURABLE.CREATE."):
		var req struct {
			Config struct {
				To string `json:"deliver_subject"`
			}
		}
		decode(&req)
		return req.Config.To != "" && !d.mayDeliver(req.Config.To)
	case strings.HasPrefix(rest, "STREAM.SNAPSHOT."):
		var req api.StreamSnapshotRequest
		decode(&req)
		return req.DeliverSubject != "" && !d.mayDeliver(req.DeliverSubject)
	}
	return false
}

// otherDomain checks a user's permissions for the subjects of another domain.
type otherDomain struct {
	rights  *auth.Permissions
	account *broker.Account
	prefix  string // of that domain's API
}

// nameOf takes a subject as it is named inside the other domain, and returns the subject that a local user must publish
// to in order to reach it. reserved is set if the subject belongs to a bucket or to the JetStream API.
func (d otherDomain) nameOf(there string) (name string, reserved bool) {
	switch {
	case strings.HasPrefix(there, apiPrefix):
		return d.prefix + there[len(apiPrefix):], true
	case strings.HasPrefix(there, "$KV."), strings.HasPrefix(there, "$OBJ."):
		return d.prefix + there, true
	case strings.HasPrefix(there, "$JS."):
		return d.account.Resolve(there), strings.Contains(there, ".API.")
	}
	return there, false
}

func (d otherDomain) CanPublish(there string) bool {
	name, _ := d.nameOf(there)
	return d.rights.CanPublish(name)
}

// mayDeliver reports whether the user may have the other domain deliver messages or a backup to this subject. A publish
// permission is required only if that subject belongs to a bucket or to the JetStream API. Requiring it for all
// subjects would break watchers, because users usually may not publish to their own inboxes.
func (d otherDomain) mayDeliver(there string) bool {
	name, reserved := d.nameOf(there)
	return !reserved || d.rights.CanPublish(name)
}

func (d otherDomain) Denied(there string) bool {
	name, _ := d.nameOf(there)
	return d.rights.DeniesPublish(name)
}

func (d otherDomain) manages() bool { return d.rights.CanPublish(d.prefix + ">") }

func (d otherDomain) namesKeys(bucket string) bool {
	s := d.rights.PublishWithin(d.prefix, kv.Subject(bucket, ">"))
	return len(s.Allow)+len(s.Deny) > 0
}

func (d otherDomain) MayRead(o *api.StreamSource, filter string) bool {
	mayAsk := func(request string) bool { return d.CanPublish(o.API() + "." + request) }
	if o.Consumer != nil {
		return mayAsk("CONSUMER.RESET." + o.Name + "." + o.Consumer.Name)
	}
	return slices.ContainsFunc(readRequests(o.Name, filter, o.External != nil), mayAsk)
}

// mayConfigure checks a request to the given stream. creates is false for an update.
func (d otherDomain) mayConfigure(name string, req *streamAccess, creates bool) bool {
	cfg := &api.StreamConfig{
		Name: name, Subjects: req.Subjects, Mirror: req.Mirror, SubjectTransform: req.Transform, Republish: req.Republish,
		Sources: slices.DeleteFunc(req.Sources, func(o *api.StreamSource) bool { return o == nil }), Metadata: req.Metadata,
	}
	if r := cfg.Republish; r != nil && !d.mayRepublish(r) {
		return false
	}
	bucket, _ := kv.BucketName(cfg.Name)
	for _, s := range cfg.Subjects {
		denied := s != kv.Subject(bucket, ">") && d.rights.Filtered(s)
		if denied || private(s) && !d.rights.CanSubscribe(s, "") && !d.manages() {
			return false
		}
	}
	for _, o := range append(slices.Clip(cfg.Sources), cfg.Mirror) {
		if o == nil {
			continue
		}
		if e := o.External; e != nil && e.DeliverPrefix != "" && !d.mayDeliver(e.DeliverPrefix+".>") {
			return false
		}
		if slices.ContainsFunc(o.Filters(), func(filter string) bool { return !d.MayRead(o, filter) }) {
			return false
		}
	}
	return missingRight(d, cfg, nil, creates) == ""
}

// mayRepublish reports whether the user may configure this republish setting in the other domain. The user needs
// permission to publish to the destination. As in Sender.maySend, a user with access to the domain's whole API may also
// republish to ordinary subjects, unless a deny rule covers them.
func (d otherDomain) mayRepublish(r *api.Republish) bool {
	t, err := subject.NewTransform(r.Source, r.Destination)
	if err != nil {
		return d.rights.CanPublish(d.prefix + ">")
	}
	name, reserved := d.nameOf(t.Range())
	if strings.HasPrefix(name, "*") || name == ">" { // A leading wildcard may produce the subject of any bucket.
		return d.rights.CanPublish(d.prefix+">") && !d.rights.DeniesPublish(name)
	}
	return d.rights.CanPublish(name) || !reserved && d.rights.CanPublish(d.prefix+">") && !d.rights.DeniesPublish(name)
}
