package api

// ErrPanicked is the reply to a request whose handler has panicked. It calls the outcome unknown, because the handler
// may already have proposed a command.
var ErrPanicked = ErrStreamGeneral.With("internal error: the outcome of the request is unknown; see the server's log")

// ErrLeaseMalformed refuses a lease id that ParseLeaseID does not accept.
var ErrLeaseMalformed = ErrLeaseInvalid.With("the lease id is malformed; use the id that the grant returned")
