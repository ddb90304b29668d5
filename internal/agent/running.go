package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/d--j/go-milter"
)

const (
	// startTimeout is how long [Check] waits for the agent, which has often just been restarted.
	startTimeout      = 5 * time.Second
	startPollInterval = 100 * time.Millisecond
)

var (
	errNotRunning = errors.New("the agent is not running")
	errNotAgent   = errors.New("the program at this address does not answer as the agent")
)

// checkRunning returns a problem for each address of c that no agent serves.
func (c *config) checkRunning(ctx context.Context) []Problem {
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(startPollInterval) {
		var problems []Problem
		for _, address := range slices.Concat(c.Listen, c.Milter.Listen) {
			err := checkListening(address)
			if err == nil && slices.Contains(c.Milter.Listen, address) {
				err = checkMilterIsAgent(address)
			}
			if err != nil {
				problems = append(problems, Problem{Subject: "listen " + address, Err: err})
			}
		}
		if len(problems) == 0 || ctx.Err() != nil || time.Now().After(deadline) {
			return problems
		}
	}
}

// splitNetwork returns the arguments for [net.Dial] that reach an address of the configuration.
func splitNetwork(address string) (network, rest string) {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		return "unix", path
	}
	return "tcp", address
}

func checkListening(address string) error {
	network, address := splitNetwork(address)
	conn, err := net.DialTimeout(network, address, requestTimeout)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return errNotRunning
	case err != nil:
		return err
	}
	return conn.Close()
}

// checkMilterIsAgent returns an error unless the milter at address asks to skip exactly the agent's
// protocol steps. A signature would prove nothing, because OpenDKIM may have the same imported key.
func checkMilterIsAgent(address string) error {
	s, err := milter.NewClient(splitNetwork(address)).Session(nil)
	if err != nil {
		return fmt.Errorf("%w: %w", errNotAgent, err)
	}
	defer s.Close()
	for step := milter.OptProtocol(1); step != 0; step <<= 1 {
		if s.ProtocolOption(step) != (skippedMilterSteps&step != 0) {
			return errNotAgent
		}
	}
	return nil
}
