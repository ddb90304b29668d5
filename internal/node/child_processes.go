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

// SigningProcessCmd is the hidden command that signs digests for mail servers that hold no keys.
// Only "authd serve" starts it.
type SigningProcessCmd struct{}

// Run signs digests for the parent process.
func (SigningProcessCmd) Run(*cmdenv.Env) error {
	if err := HardenProcess(); err != nil {
		return err
	}
	return keys.RunSigningProcess()
}

// startChildProcesses starts the signing process and the key generator, and returns the source of
// new key pairs. A lab build uses a fast, insecure source instead of the generator.
func (p *process) startChildProcesses() (keys.PairSource, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p.signingService = keys.StartSigningService([]string{program, "sign-mail"}, p.logger)
	if source, err := newLabKeySource(p.logger); source != nil || err != nil {
		return source, err
	}
	p.keyGenerator, err = keys.StartGenerator(keys.GeneratorConfig{Command: []string{program, "generate-keys"}, BufferedPairs: p.config.Keys.BufferedPairs, Logger: p.logger})
	return p.keyGenerator, err
}
