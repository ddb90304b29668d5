package material

// Counts counts the RSA keys of a node since it started.
type Counts struct {
	Ready int // at the moment
	// Taken counts keys from other nodes, and Refused those of them that were bad.
	Taken, Refused uint64
}

// Counts reads the counters as they are now.
func (mk *Maker) Counts() Counts {
	return Counts{Ready: mk.c.Source.Ready(), Taken: mk.sharing.taken.Load(), Refused: mk.sharing.refused.Load()}
}
