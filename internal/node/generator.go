package node

import (
	"os"

	"authd/internal/cmdenv"
	"authd/keys"
)

// Generator is the child process that makes keys; only serve starts it.
type GenerateKeysCmd struct{}

func (GenerateKeysCmd) Run(env *cmdenv.Env) error {
	if err := HardenProcess(); err != nil {
		return err
	}
	return keys.RunGenerator(env.Ctx)
}

// Signatures is the child process that signs mail for mail servers without keys; only serve starts it.
type SignMailCmd struct{}

func (SignMailCmd) Run(*cmdenv.Env) error {
	if err := HardenProcess(); err != nil {
		return err
	}
	return keys.RunSigningProcess()
}

// openSource opens what makes keys: a child process, or in a build with the tag
// lab, which no release is, a source of pairs that cost nothing.
func (p *process) startChildProcesses() (keys.PairSource, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p.signatures = keys.StartSigningService([]string{program, "sign-mail"}, p.logger)
	if source, err := newLabKeySource(p.logger); source != nil || err != nil {
		return source, err
	}
	p.generator, err = keys.StartGenerator(keys.GeneratorConfig{Command: []string{program, "generate-keys"}, BufferedPairs: p.config.Keys.BufferedPairs, Logger: p.logger})
	return p.generator, err
}
