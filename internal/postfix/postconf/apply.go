package postconf

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"authd/internal/postfix"
)

// CheckRunning returns an error unless Postfix runs, and the caller may reload it.
func CheckRunning() error {
	if os.Geteuid() != 0 {
		return errors.New("only root can change Postfix")
	}
	if run("postfix status", io.Discard) != nil {
		return errors.New("this machine's Postfix is not running. Start it with: systemctl restart postfix")
	}
	return nil
}

// Apply saves main.cf and master.cf, and runs the script of a plan that was made for settings. It
// returns the shell command that brings the saved files back. If the script fails, Apply runs that
// command itself. The output of Postfix's commands goes to w.
//
// Apply takes no context, because it must not stop when only half of the changes are made.
func Apply(settings postfix.Settings, plan *postfix.Plan, w io.Writer) (undo string, err error) {
	// The operator may have read the plan for a long time.
	if err := checkMachine(plan); err != nil {
		return "", fmt.Errorf("nothing was changed: %w", err)
	}
	dir := settings.Expanded["config_directory"]
	saved, err := saveFiles(dir)
	if err != nil {
		return "", fmt.Errorf("nothing was changed: save Postfix's files: %w", err)
	}
	// main.cf comes first, so that it names the signer again before any service loses its own.
	undo = fmt.Sprintf("cp %s %s %s && postfix reload", postfix.Quote(saved+"/main.cf"),
		postfix.Quote(saved+"/master.cf"), postfix.Quote(dir))
	if err := run(plan.Script(), w); err != nil {
		if undoErr := run(undo, w); undoErr != nil {
			return "", fmt.Errorf("a command failed (%w), and so did the way back (%w). Repair the cause, and run: %s",
				err, undoErr, undo)
		}
		return "", errors.Join(fmt.Errorf("a command failed (%w), so main.cf and master.cf are "+
			"as they were", err), os.RemoveAll(saved))
	}
	return undo, nil
}

// saveFiles copies main.cf and master.cf from dir into a new directory there, and returns its path.
func saveFiles(dir string) (saved string, err error) {
	saved, err = os.MkdirTemp(dir, "before-authd-"+time.Now().Format(time.DateOnly)+"-")
	if err != nil {
		return "", err
	}
	for _, name := range []string{"main.cf", "master.cf"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err == nil {
			err = os.WriteFile(filepath.Join(saved, name), text, 0o600)
		}
		if err != nil {
			return "", errors.Join(err, os.RemoveAll(saved))
		}
	}
	return saved, nil
}

// run runs a shell script, which finds Postfix's commands.
func run(script string, w io.Writer) error {
	cmd := exec.Command("/bin/sh", "-c", script)
	cmd.Env = append(os.Environ(), "PATH="+os.Getenv("PATH")+":"+programDir)
	cmd.Stdout = w
	cmd.Stderr = w
	return cmd.Run()
}
