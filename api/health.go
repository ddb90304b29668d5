package api

// Health is the reply of /health and /ready. /health is always 200 while the process runs. Without an operator's token, and not on the
// node's local socket, there is only what a load balancer needs: Status and Problems.
type Health struct {
	Status   string   `json:"status" enum:"ok,degraded,not ready"`
	Node     string   `json:"node,omitempty" example:"node-1" doc:"This and the following fields, except problems, need an operator's token or the node's local socket."`
	Version  string   `json:"version,omitempty"`
	Leader   string   `json:"leader,omitempty" doc:"Absent if there is no leader: writes wait, DNS keeps working."`
	Index    uint64   `json:"index,omitempty"`
	Problems []string `json:"problems" nullable:"false" example:"[\"fence\"]" doc:"Codes for why the node is not ready. Send it no traffic."`
	Issues   []Issue  `json:"wrong,omitempty" doc:"All that is wrong with this node. /v1/wrong has what is wrong with the platform."`
}
