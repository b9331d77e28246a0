package backup

import (
	"context"
	"errors"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// errLimitNotRaised ends a restore for which a server up to 0.9 would refuse or evict messages.
var errLimitNotRaised = errors.New("the server has not raised the size limit")

// sendRaised is like send, for such a server. The stream keeps the raised limit.
func (s *Store) sendRaised(ctx context.Context, server source, j *job, notify func(string)) (uint64, error) {
	raised := *j
	raised.config.MaxBytes = int64(j.bytes)
	sent, err := s.send(ctx, server, &raised, notify)
	if err != nil {
		return 0, fmt.Errorf("with its size limit raised from %d to %d bytes to fit: %w", j.config.MaxBytes, j.bytes, err)
	}
	j.deadlines = raised.deadlines
	return sent, nil
}

// warnOfOlderServers names the parts of a restored backup that the servers have ignored.
func (o *RestoreOptions) warnOfOlderServers(ctx context.Context, server source, j *job) {
	sources, deadlines := len(j.config.Sources) > 0, j.deadlines && j.lineage.KeyEndFrom != 0
	if !sources && !deadlines {
		return
	}
	info, err := server.info(ctx, j.config.Name)
	if err != nil {
		return
	}
	if sources && info.History.OrFirst(info.Created).Cause != api.CauseRestore {
		o.warnOfSources(j, "until they are upgraded, the servers ignore")
	}
	if deadlines && info.KeyEndFrom == 0 {
		o.Notify(fmt.Sprintf("warning: the servers are older than the backup of %s, so its keys may expire at other times, or return to "+
			"an earlier value when they do; upgrade the servers and restore it again", kv.Label(j.name)))
	}
}
