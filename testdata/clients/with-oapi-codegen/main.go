// This program uses the client that oapi-codegen generates, as an application would.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"
)

//go:generate oapi-codegen -generate types,client -package main -o client.gen.go openapi.json

func main() {
	token := func(_ context.Context, r *http.Request) error {
		r.Header.Set("Authorization", "Bearer "+os.Getenv("AUTHD_TOKEN"))
		return nil
	}
	authd, err := NewClientWithResponses(os.Getenv("AUTHD_ADDR"), WithRequestEditorFn(token))
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	tenant, err := authd.AddTenantWithResponse(ctx, nil, AddTenantRequest{Id: "go"})
	if err != nil {
		log.Fatal(err)
	}
	if tenant.JSON201 == nil {
		log.Fatal(string(tenant.Body))
	}
	mode := NewDomainModeDelegated
	added, err := authd.AddDomainWithResponse(ctx, nil, NewDomain{Tenant: "go", From: "go.example", Mode: &mode})
	if err != nil {
		log.Fatal(err)
	}
	if added.JSON201 == nil {
		log.Fatal(string(added.Body))
	}
	for _, record := range added.JSON201.Records {
		fmt.Println(record.Type, record.Name, record.Value)
	}
	for canSend := false; !canSend; time.Sleep(100 * time.Millisecond) {
		shown, err := authd.GetDomainWithResponse(ctx, added.JSON201.Id)
		if err != nil {
			log.Fatal(err)
		}
		if shown.JSON200 == nil {
			log.Fatal(string(shown.Body))
		}
		canSend = shown.JSON200.CanSend
	}
	sender, err := authd.GetSenderWithResponse(ctx, "go", "go.example")
	if err != nil {
		log.Fatal(err)
	}
	if sender.JSON200 == nil {
		log.Fatal(string(sender.Body))
	}
	fmt.Println(sender.JSON200.Action, sender.JSON200.Problem)
	rotated, err := authd.RotateKeyWithResponse(ctx, added.JSON201.Id, nil)
	if err != nil {
		log.Fatal(err)
	}
	result := cmp.Or(rotated.JSON200, rotated.JSON202)
	if result == nil {
		log.Fatal(string(rotated.Body))
	}
	fmt.Println("rotated", result.Name)
}
