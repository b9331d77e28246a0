package api

import (
	"maps"
	"strings"
	"time"
)

// A setting is a metadata key with the prefix "cleat.". Operators change settings, while most programs declare their
// bucket at every start without knowing about them. A request that omits a setting therefore inherits it, and only an
// empty value removes it. See docs/dev/adr/0042-settings-belong-to-the-operator.md.
const (
	settingPrefix = "cleat."
	adoptPrefix   = "cleat.adopt." // a migration's progress; not a setting, because cleat adopt removes it by omission
)

// IsSetting reports whether a key of a stream's metadata is a setting.
func IsSetting(key string) bool {
	return strings.HasPrefix(key, settingPrefix) && !strings.HasPrefix(key, adoptPrefix) && key != MetadataRestoring
}

// refines maps each dependent setting to the setting that it requires.
var refines = map[string]string{MetadataRetainBytes: MetadataRetain, MetadataSessionTTL: MetadataEphemeral}

// Named holds the inheritable fields of a request as pointers, to distinguish an omitted field from an explicit zero,
// which turns the feature off.
type Named struct {
	MarkerTTL *time.Duration `json:"subject_delete_marker_ttl"`
	Atomic    *bool          `json:"allow_atomic"`
}

// EchoesServer reports whether a requested configuration includes the server's own metadata, which shows that the
// client has read the current configuration and edited it.
func (c *StreamConfig) EchoesServer() bool {
	return len(WithoutServerMetadata(c.Metadata)) < len(c.Metadata)
}

// Inherit adds the existing stream's settings that a requested configuration omits. A bucket also inherits per-key
// TTLs, its marker TTL and transactions, because commands such as `kv txn` turn those on when they need them.
func (c *StreamConfig) Inherit(old *StreamConfig, named Named, update bool) {
	_, namesKeepTTL := c.Metadata[MetadataKeepTTL]
	c.inheritSettings(old.Metadata, IsSetting)
	if !strings.HasPrefix(c.Name, "KV_") {
		return
	}
	// Some clients always send both TTL fields. Per-key TTLs cannot be turned off, so a request that has them off comes
	// from a program that does not know about them. Its zero marker TTL is then not deliberate.
	// Other clients cannot send a zero, so an update with per-key TTLs turns markers off by omitting the field.
	omitted := named.MarkerTTL == nil && (!update || old.KeepsTTL() && !namesKeepTTL)
	if c.SubjectDeleteMarkerTTL == 0 && (!c.AllowMsgTTL || omitted) {
		c.SubjectDeleteMarkerTTL = old.SubjectDeleteMarkerTTL
	}
	c.AllowMsgTTL = c.AllowMsgTTL || old.AllowMsgTTL
	if named.Atomic == nil {
		c.AllowAtomicPublish = c.AllowAtomicPublish || old.AllowAtomicPublish
	}
}

// Settings is the part of a configuration that an update can inherit.
type Settings struct {
	Metadata  map[string]string `json:"metadata,omitempty"`
	MarkerTTL time.Duration     `json:"marker_ttl,omitempty"`
	MsgTTL    bool              `json:"msg_ttl,omitempty"`
	Atomic    bool              `json:"atomic,omitempty"`
}

// Settings returns the settings of a configuration, which may be nil. They include the server's own "cleat." keys. The
// meta group compares them, so a change of what they include needs a new cluster format.
func (c *StreamConfig) Settings() *Settings {
	if c == nil {
		return new(Settings)
	}
	metadata := maps.Clone(c.Metadata)
	maps.DeleteFunc(metadata, func(key, _ string) bool { return !strings.HasPrefix(key, settingPrefix) })
	return &Settings{metadata, c.SubjectDeleteMarkerTTL, c.AllowMsgTTL, c.AllowAtomicPublish}
}

// Equal reports whether two sets of settings are the same.
func (s *Settings) Equal(o *Settings) bool {
	return maps.Equal(s.Metadata, o.Metadata) && s.MarkerTTL == o.MarkerTTL && s.MsgTTL == o.MsgTTL && s.Atomic == o.Atomic
}

// InheritSticky replaces Inherit for a client that has read the configuration, and so removes settings by omitting
// them. The storage, audit and reads settings are inherited even then, because `kv edit --metadata` of earlier releases
// omits them unintentionally.
func (c *StreamConfig) InheritSticky(old *StreamConfig) {
	c.inheritSettings(old.Metadata, func(key string) bool {
		return key == MetadataStorage || key == MetadataAudit || key == MetadataReads
	})
}

// DefaultSettings adds the given settings, except those that the configuration already has.
func (c *StreamConfig) DefaultSettings(settings map[string]string) {
	c.inheritSettings(settings, IsSetting)
}

// DefaultRequired adds those of the given settings that a dependent setting of the configuration requires.
func (c *StreamConfig) DefaultRequired(settings map[string]string) {
	for dependent, base := range refines { // order: each is independent
		if c.Metadata[dependent] != "" {
			c.inheritSettings(settings, func(key string) bool { return key == base })
		}
	}
}

// DropIncompatible removes a setting, and those that depend on it, if the configuration's other fields rule it out.
func (c *StreamConfig) DropIncompatible(key string) {
	with, without := *c, *c
	with.Metadata, without.Metadata = map[string]string{key: c.Metadata[key]}, nil
	if _, err := with.Normalize(false); err == nil || refines[key] != "" {
		return
	}
	if _, err := without.Normalize(false); err == nil {
		maps.DeleteFunc(c.Metadata, func(k, _ string) bool { return k == key || refines[k] == key })
	}
}

func (c *StreamConfig) inheritSettings(from map[string]string, selected func(key string) bool) {
	all := make(map[string]string)
	for key, value := range from { // order: a copy
		if base, named := c.Metadata[refines[key]]; selected(key) && (refines[key] == "" || !named || base != "") {
			all[key] = value
		}
	}
	if len(all) > 0 {
		maps.Copy(all, c.Metadata)
		c.Metadata = all
	}
}

// DropEmptySettings removes the settings that have an empty value. It keeps those that an earlier release has stored as
// empty in old, so that repeating that request still changes nothing. old may be nil.
func (c *StreamConfig) DropEmptySettings(old *StreamConfig) {
	c.Metadata = maps.Clone(c.Metadata)
	maps.DeleteFunc(c.Metadata, func(key, value string) bool {
		if value != "" || !IsSetting(key) {
			return false
		}
		if old == nil {
			return true
		}
		stored, ok := old.Metadata[key]
		return !ok || stored != ""
	})
	if len(c.Metadata) == 0 {
		c.Metadata = nil
	}
}

// ErrConfigChanged refuses an update because the stream no longer has the configuration that the client has edited.
var ErrConfigChanged = define(20072, 409, "the configuration was changed concurrently; read it again and repeat the update")

// OnDemandMarkerTTL is the marker TTL of a bucket whose per-key TTLs a writer has enabled.
const OnDemandMarkerTTL = time.Second

// KeyTTLsOnDemand reports whether any writer may enable per-key TTLs. That needs a retention window, which records the
// expiries. A bucket with a TTL of its own does not qualify, because a key's TTL of "never" would override it.
func (c *StreamConfig) KeyTTLsOnDemand() bool {
	return !c.AllowMsgTTL && c.Retain() > 0 && c.MaxAge == 0 && c.AllowRollup && !c.DenyPurge
}
