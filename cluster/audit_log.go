package cluster

// runEventLogger copies new audit events to this node's log until the node closes. The state
// retains only the latest events, so the log is their archive. It runs beside the FSM, so that a
// slow reader of the log delays no write.
func (n *Node) runEventLogger() {
	for {
		changed := n.StateChanged()
		n.logNewEvents()
		select {
		case <-changed:
		case <-n.ctx.Done():
			return
		}
	}
}

// logNewEvents logs the events that the state has gained since the last call, or since it was read
// from disk. A crash therefore loses the lines that were still due, which the other nodes have.
func (n *Node) logNewEvents() {
	events := n.State().AuditLog()
	for e := range events.EventsAfter(n.lastLoggedSeq) {
		LogAlways(n.logger, "audit", "seq", e.Seq, "at", e.Time, "type", e.Type, "domain", e.Domain,
			"domain_id", e.DomainID, "tenant", e.Tenant, "actor", e.Actor, "from", e.ClientAddress,
			"reason", e.Reason, "hash", e.Hash, "data", e.Data)
	}
	n.lastLoggedSeq, _ = events.Head()
}
