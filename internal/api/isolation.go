package api

// HeaderIsolated accompanies ErrUnavailable in an API reply if the client's server reaches no majority of its cluster,
// or a broken link or stalled disk keeps it from serving what other servers can.
// Another server may then be able to serve the request.
const HeaderIsolated = "Cleat-Isolated"
