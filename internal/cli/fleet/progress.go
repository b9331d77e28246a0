package fleet

// Retrying is the state of a version whose reload has failed once with --revert. The host tries it again, because the
// service may only have been down. Pending cannot serve: a 0.8 rollout crashes on a pending report that has an error.
const Retrying State = "retrying"
