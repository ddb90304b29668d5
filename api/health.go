package api

// Health is the response of /health and /ready. /health returns status 200 as long as the process
// runs. Unless the request has an operator's token or uses the node's local socket, only Status and
// Problems are set, which is enough for a load balancer.
type Health struct {
	Status   string   `json:"status" enum:"ok,degraded,not ready"`
	Node     string   `json:"node,omitempty" example:"node-1" doc:"This and the following fields, except problems, need an operator's token or the node's local socket."`
	Version  string   `json:"version,omitempty"`
	Leader   string   `json:"leader,omitempty" doc:"Absent if there is no leader: writes wait, DNS keeps working."`
	Index    uint64   `json:"index,omitempty"`
	Problems []string `json:"problems" nullable:"false" example:"[\"fence\"]" doc:"Codes for why the node is not ready. Send it no traffic."`
	Issues   []Issue  `json:"wrong,omitempty" doc:"All that is wrong with this node. /v1/wrong has what is wrong with the platform."`
}
