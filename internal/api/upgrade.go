package api

// UpgradeStatus describes the cluster format, which is the version of the Raft commands and files that the servers
// write.
type UpgradeStatus struct {
	Format   int            `json:"format"` // the format in effect; 0 if a server is too old to report one
	Latest   int            `json:"latest"` // the newest format that the responding server supports
	Servers  []ServerFormat `json:"servers"`
	Inactive []string       `json:"inactive"` // safety features that stay off until the format is raised
}

// ServerFormat is one server in an UpgradeStatus.
type ServerFormat struct {
	Name      string `json:"name"`
	Online    bool   `json:"online"`
	Recorded  int    `json:"recorded,omitempty"`  // the format recorded in the meta group, if any
	Supported int    `json:"supported,omitempty"` // the newest format that its build supports; absent if unknown
	Held      bool   `json:"held"`                // it was started with --hold-format
}

// UpgradeResponse answers CLEAT.UPGRADE.STATUS and CLEAT.UPGRADE.FINALIZE.
type UpgradeResponse struct {
	Header
	UpgradeStatus
}

// UpgradeRefusal is the error of an upgrade that cannot be finalized.
func UpgradeRefusal(reason string) *Error {
	refusal := *ErrBadRequest
	refusal.Description = reason
	return &refusal
}
