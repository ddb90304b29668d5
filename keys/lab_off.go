//go:build !lab

package keys

func labPairFromCompact(string, []byte) (*Pair, bool) { return nil, false }
