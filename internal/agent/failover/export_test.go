package failover

// PreferredAddress returns the address of the node that answered last.
func (fc *Client) PreferredAddress() string { return fc.preferredNode.Load().address }
