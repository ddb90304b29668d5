package node

import (
	"os"

	"authd/internal/cmdenv"
	"authd/keys"
)

// Generator is the child process that makes keys; only serve starts it.
type GenerateKeysCmd struct{}

func (GenerateKeysCmd) Run(a *cmdenv.Env) error {
	if err := HardenProcess(); err != nil {
		return err
	}
	return keys.RunGenerator(a.Ctx)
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
func (s *process) openSource() (keys.PairSource, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	s.signatures = keys.StartSigningService([]string{program, "sign-mail"}, s.logger)
	if lab, err := labSource(s.logger); lab != nil || err != nil {
		return lab, err
	}
	s.generator, err = keys.StartGenerator(keys.GeneratorConfig{Command: []string{program, "generate-keys"}, BufferedPairs: s.config.Keys.BufferedPairs, Logger: s.logger})
	return s.generator, err
}
