package cmdenv

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// The program catches Ctrl-C, so a prompt that ignored it would take the next Enter for consent.
func TestInterruptEndsPrompt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stdin, keyboard := io.Pipe()
		defer keyboard.Close()
		ctx, interrupt := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, interrupt)
		env := &Env{Ctx: ctx, Stdin: stdin, Stdout: io.Discard}
		for range 2 {
			if answer, err := env.Prompt("Name: "); answer != "" || !errors.Is(err, context.Canceled) {
				t.Errorf("Prompt() = %q, %v, want %v", answer, err, context.Canceled)
			}
		}
	})
}
