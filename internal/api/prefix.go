package api

// Prefix begins the subjects of all JetStream API requests.
const Prefix = "$JS.API."
