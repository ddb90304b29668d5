package cli

import (
	"encoding/json"
	"os"
)

// writeDomainConnectTemplate writes a Domain Connect template to the current directory. DNS
// providers use it to add the records of all domains that have the same record names as domain.
func writeDomainConnectTemplate(s *session, domain, logo string) error {
	t, err := s.api.DomainConnectTemplate(s.Ctx, domain)
	if err != nil {
		return err
	}
	t.LogoURL = logo
	if s.outputJSON {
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
	return s.printLineOrJSON(t, "%s written", file)
}
