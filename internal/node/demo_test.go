package node

import (
	"context"
	"testing"

	"authd/keys"
)

func TestOnlySimulatedCustomersGetKeysWithoutIdleCPU(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	g := new(keys.Generator) // has no child, which is like one that gets no CPU time
	for config, want := range map[demoConfig]bool{
		{}:                                 false,
		{Enabled: true}:                    false,
		{Tenant: "initech"}:                false,
		{Enabled: true, Tenant: "initech"}: true,
	} {
		_, err := config.keySource(g).TakePair(ctx, keys.RSA)
		if got := err == nil; got != want {
			t.Errorf("%+v: TakePair = %v; got a pair: %t, want %t", config, err, got, want)
		}
	}
}
