package cli

import (
	"encoding/json"
	"os"
)

// writeTemplate writes the template that DNS providers need to add the records of a domain like this one.
func writeDomainConnectTemplate(s *session, domain, logo string) error {
	t, err := s.api.DomainConnectTemplate(s.Ctx, domain)
	if err != nil {
		return err
	}
	t.LogoURL = logo
	if s.json {
		return printJSON(s.Stdout, t)
	}
	text, err := json.MarshalIndent(t, "", "    ")
	if err != nil {
		return err
	}
	file := t.FileName()
	if err := os.WriteFile(file, append(text, '\n'), 0o644); err != nil {
		return err
	}
	return s.printLine(t, "%s written", file)
}
