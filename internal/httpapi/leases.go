package httpapi

import (
	"net/http"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// leaseRecord has the fields of `cleat kv lease -o json`.
type leaseRecord struct {
	ID        string  `json:"id"`
	TTL       float64 `json:"ttl_seconds"`
	Remaining float64 `json:"remaining_seconds"`
	Keys      int     `json:"keys"`
	Session   bool    `json:"session"`
}

func newLeaseRecord(l api.LeaseInfo) leaseRecord {
	return leaseRecord{l.ID, l.TTL.Seconds(), l.Remaining.Round(time.Millisecond).Seconds(), l.Keys, l.Session}
}

// checkLeaseID validates the id of a lease or a session, which becomes part of a subject or a header.
func checkLeaseID(id string) error {
	_, lease := api.ParseLeaseID(id)
	if _, _, session := api.ParseSessionID(id); !lease && !session {
		return failf(http.StatusBadRequest, "invalid lease id %q: use the id that a grant has returned", id)
	}
	return nil
}

func (c *call) grantLease() error {
	ttl, err := parseTTL(c.query.Get("ttl"))
	if err != nil {
		return err
	}
	return c.writeLease(c.bucket.API().GrantLease(c.ctx, c.bucket.Name, ttl))
}

func (c *call) renewLease() error {
	return c.writeLease(c.bucket.API().RenewLease(c.ctx, c.bucket.Name, c.key))
}

func (c *call) writeLease(lease api.LeaseInfo, err error) error {
	if err != nil {
		return unlessUnknown(err)
	}
	writeJSON(c.w, http.StatusOK, newLeaseRecord(lease))
	return nil
}

func (c *call) revokeLease() error {
	message, err := c.message()
	if err != nil {
		return err
	}
	deleted, err := c.bucket.API().RevokeLease(c.ctx, c.bucket.Name, c.key, message)
	if err != nil {
		return unlessUnknown(err)
	}
	writeJSON(c.w, http.StatusOK, map[string]uint64{"deleted": deleted})
	return nil
}

func (c *call) listLeases() error {
	leases, err := c.bucket.API().Leases(c.ctx, c.bucket.Name)
	if err != nil {
		return err
	}
	records := make([]leaseRecord, len(leases))
	for i, l := range leases {
		records[i] = newLeaseRecord(l)
	}
	writeJSON(c.w, http.StatusOK, map[string][]leaseRecord{"leases": records})
	return nil
}
