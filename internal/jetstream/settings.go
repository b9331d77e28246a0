package jetstream

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// currentConfig returns a stream's configuration in the meta group, or nil. The local replica may not have it yet.
func (c streamCall) currentConfig(name string) *api.StreamConfig {
	if m := c.svc.cluster.Meta(); m != nil {
		if s := m.Stream(meta.Key{Account: c.account.broker.Name(), Name: name}); s != nil {
			return &s.Config
		}
	}
	return nil
}

// resolveConfig validates a create or update request, and adds what it leaves to the server: the settings of old, the
// existing stream, or the defaults if that is nil.
func (c streamCall) resolveConfig(req *api.StreamConfigRequest, old *api.StreamConfig, update bool) (api.StreamConfig, *api.Error) {
	if old != nil && (!update || !req.EchoesServer()) {
		var named api.Named
		_ = json.Unmarshal(c.body, &named) // The body has been validated.
		req.Inherit(old, named)
	}
	cfg, err := c.checkConfig(req)
	if err != nil {
		return cfg, err
	}
	if old == nil && !update {
		c.applyBucketDefaults(&cfg)
	}
	c.complete(&cfg, old)
	cfg.DropEmptySettings(old)
	return cfg, nil
}

// checkRestoringMark refuses a request that would set or clear api.MetadataRestoring, which only a restore does.
func checkRestoringMark(cfg, old *api.StreamConfig, update bool) *api.Error {
	switch {
	case update && old != nil && old.Restoring():
		return api.ErrInvalidConfig.With("the stream is being restored and cannot be updated; wait for the restore, or delete the stream")
	case cfg.Restoring():
		return api.ErrInvalidConfig.With("metadata " + api.MetadataRestoring + " can be set only by the server")
	}
	return nil
}

// logRemovedSettings warns of the settings that an update has removed.
func (c streamCall) logRemovedSettings(old, updated *api.StreamConfig) {
	if old == nil {
		return
	}
	var removed []string
	for _, key := range slices.Sorted(maps.Keys(old.Metadata)) {
		if was := old.Metadata[key]; api.IsSetting(key) && updated.Metadata[key] == "" && was != "" && was != "false" {
			removed = append(removed, key+"="+was)
		}
	}
	if len(removed) > 0 {
		c.svc.log.Warn("Stream update removed settings",
			"account", c.account.broker.Name(), "stream", c.name(), "settings", strings.Join(removed, " "))
	}
}
