package api

// StatusBusy answers a direct get whose reply the server has no memory for. nats-server uses the same status when it is
// overloaded. The client may repeat the get.
const StatusBusy = "429 Too Many Requests"
