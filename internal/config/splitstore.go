package config

import "strings"

// Settings with which nats-server joins several clusters into one JetStream. This server does not implement them, so
// each cluster stores its own, separate streams. That needs a warning, because the operator expects shared streams.
const (
	settingGateway       = "gateway"
	settingExtensionHint = "extension_hint"
)

const splitStoreRisk = "a bucket with the same name can exist in both, and both can grant the same lock"

// SplitStoreWarning returns the warning that a setting in Config.SplitStore does not join the clusters' data.
func SplitStoreWarning(setting string) string {
	switch setting {
	case settingGateway:
		return "gateway is not implemented, so the clusters of a super-cluster stay two separate stores: " + splitStoreRisk +
			". Join them with leafnodes and give each its own jetstream.domain"
	case settingExtensionHint:
		return "extension_hint: will_extend is not implemented, so this server and its hub stay two separate stores: " + splitStoreRisk +
			". Give each its own jetstream.domain, or disable JetStream here and set default_js_domain"
	}
	return setting + " is not implemented, so the clusters that it should join stay separate stores"
}

// splitStore reports an unimplemented setting that would have joined several clusters into one JetStream.
func (r *reader) splitStore(v value, setting string) {
	r.splitStores = append(r.splitStores, setting)
	r.hazard(v, "%s. Then remove %s", SplitStoreWarning(setting), setting)
}

func (r *reader) gateway(v value) {
	if v.raw != false {
		r.splitStore(v, settingGateway)
	}
}

// extensionHint parses the extension_hint setting. The value no_extend needs no warning, because this server never
// extends another cluster's JetStream.
func (r *reader) extensionHint(v value) {
	var hint string
	r.str(&hint)(v)
	switch strings.ToLower(hint) {
	case "will_extend":
		r.splitStore(v, settingExtensionHint)
	case "no_extend", "":
	default:
		r.ignore("the value is neither will_extend nor no_extend")(v)
	}
}
