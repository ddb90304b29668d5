//go:build !lab

package keys

func fakePairFromCompact(string, []byte) (*Pair, bool) { return nil, false }
