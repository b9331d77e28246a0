package adopt

import (
	"context"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// ignoredMetadata lists the bucket settings that cleat implements and nats-server ignores, each with the effect of
// losing the setting in a rollback.
var ignoredMetadata = []struct{ key, effect string }{
	{api.MetadataKeepTTL, "a put or update will remove the key's TTL"},
	{api.MetadataEphemeral, "ephemeral keys will stay after their connection ends"},
	{api.MetadataAudit, "writers will not be recorded, and clients can forge them"},
	{api.MetadataRetain, "replaced and deleted revisions will not be retained"},
	{api.MetadataResume, "a resumed watch may skip changes without an error"},
	{api.MetadataReads, "any replica will answer gets, and they may be stale"},
}

// Ignored returns a warning for each feature that a migrated stream uses and that nats-server would ignore after a
// rollback. Errors are left for Rollback to report.
func (m *Migration) Ignored(ctx context.Context) (warnings []string) {
	statuses, _ := m.Statuses(ctx)
	for _, s := range statuses {
		if s == nil || s.new == nil || s.Phase != Switched && s.Phase != Fenced {
			continue
		}
		metadata := s.new.Config.metadata()
		for _, f := range ignoredMetadata {
			if v := metadata[f.key]; v != "" && v != "false" && v != api.ReadsStale {
				warnings = append(warnings, fmt.Sprintf("%s: nats-server ignores %s: %s", s.Name, f.key, f.effect))
			}
		}
		var page api.LeaseListResponse
		if bucket, ok := kv.BucketName(s.Name); ok && s.move.To.request(ctx, "CLEAT.LEASE.LIST."+bucket, nil, &page) == nil && len(page.Leases) > 0 {
			warnings = append(warnings, s.Name+": nats-server ignores leases: renewals will fail, and keys that are attached to a lease or session will never be deleted")
		}
	}
	return warnings
}
