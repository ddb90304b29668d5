package node

import (
	"os"

	"authd/internal/cmdenv"
	"authd/keys"
)

// KeyGeneratorProcessCmd is the hidden command that runs the key generator process. Only "authd
// serve" starts it.
type KeyGeneratorProcessCmd struct{}

// Run generates key pairs for the parent process.
func (KeyGeneratorProcessCmd) Run(env *cmdenv.Env) error {
	if err := HardenProcess(); err != nil {
		return err
	}
	return keys.RunGeneratorProcess(env.Ctx)
}

// startKeyGenerator returns the source of new key pairs. A lab build uses a fast, insecure source
// instead of the generator.
func (p *process) startKeyGenerator() (keys.PairSource, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if source, err := newLabKeySource(p.logger); source != nil || err != nil {
		return source, err
	}
	p.keyGenerator, err = keys.StartGenerator(keys.GeneratorConfig{
		Command:       []string{program, "generate-keys"},
		BufferedPairs: p.config.Keys.BufferedPairs,
		Logger:        p.logger,
	})
	return p.keyGenerator, err
}
