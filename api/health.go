package api

// Health is the response of /health and /ready. /health returns status 200 as long as the process
// runs. Unless the request has an operator's token or uses the node's local socket, only Status and
// NotReadyCodes are set, which is enough for a load balancer.
type Health struct {
	Status        string   `json:"status" enum:"ok,not_ready"`
	Node          string   `json:"node,omitempty" example:"node-1" doc:"ID of the node. All fields except status and not_ready_codes require an operator's token or the node's local socket."`
	Version       string   `json:"version,omitempty"`
	LeaderID      string   `json:"leader_id,omitempty" doc:"ID of the leader. Omitted if there is none, in which case writes wait but DNS queries are still answered."`
	AppliedIndex  uint64   `json:"applied_index,omitempty"`
	NotReadyCodes []string `json:"not_ready_codes" nullable:"false" example:"[\"fenced\"]" doc:"Codes of the reasons why the node is not ready. Do not route traffic to the node while any is present."`
}
