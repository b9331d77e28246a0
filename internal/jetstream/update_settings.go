package jetstream

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// removableSettings are the metadata keys of the settings that an update turns off by omitting them.
var removableSettings = []string{api.MetadataRetain, api.MetadataRetainBytes, api.MetadataKeepTTL, api.MetadataEphemeral, api.MetadataResume}

// currentConfig returns a stream's configuration in the meta group, or nil. The local replica may not have it yet.
func (c streamCall) currentConfig(name string) *api.StreamConfig {
	if m := c.svc.cluster.Meta(); m != nil {
		if s := m.Stream(meta.Key{Account: c.account.broker.Name(), Name: name}); s != nil {
			return &s.Config
		}
	}
	return nil
}

// currentMetadata returns the metadata of the stream that the request names, or nil.
func (c streamCall) currentMetadata() map[string]string {
	if cfg := c.currentConfig(c.name()); cfg != nil {
		return cfg.Metadata
	}
	return nil
}

// keepRetention copies a bucket's current retention window (how long past revisions are kept) into cfg. It is called
// for an update without any metadata, which would otherwise remove the window and discard those revisions for good. A
// stored configuration always has some metadata, so the sender cannot have read it and removed the window on purpose.
//
// The other removableSettings are not copied, because programs rely on such an update to turn them off. If those
// settings stayed on, the programs would lose keys that they expect to keep.
func (c streamCall) keepRetention(cfg *api.StreamConfig) {
	was := api.StreamConfig{Metadata: c.currentMetadata()}
	if was.Retain() == 0 || !isBucket(cfg.Name) || cfg.Retention != api.LimitsRetention || !c.svc.cluster.Understands(meta.FormatRetain) {
		return
	}
	if cfg.Metadata == nil {
		cfg.Metadata = make(map[string]string)
	}
	for _, key := range []string{api.MetadataRetain, api.MetadataRetainBytes} {
		if value := was.Metadata[key]; value != "" {
			cfg.Metadata[key] = value
		}
	}
}

// logRemovedSettings warns of the settings that an update has turned off by omitting them.
func (c streamCall) logRemovedSettings(was, is map[string]string) {
	var removed []string
	for _, key := range removableSettings {
		if _, named := is[key]; !named && was[key] != "" && was[key] != "false" {
			removed = append(removed, key+"="+was[key])
		}
	}
	if len(removed) > 0 {
		c.svc.log.Warn("Stream update removed settings because the request omitted them from the metadata",
			"account", c.account.broker.Name(), "stream", c.name(), "settings", strings.Join(removed, " "))
	}
}
