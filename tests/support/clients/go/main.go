// Makes calls with the unmodified Go SDK, for `make test-clients`.
//
// Each line of standard input is a JSON array with the name of a call and its request. Each line of standard output is
// the answer as the SDK has understood it. Reads CSS_URL, CSS_PROJECT_ID, CSS_AK and CSS_SK.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"reflect"
	"time"

	"github.com/huaweicloud/huaweicloud-sdk-go-v3/core/auth/basic"
	"github.com/huaweicloud/huaweicloud-sdk-go-v3/core/config"
	"github.com/huaweicloud/huaweicloud-sdk-go-v3/core/sdkerr"
	css "github.com/huaweicloud/huaweicloud-sdk-go-v3/services/css/v1"
	css2 "github.com/huaweicloud/huaweicloud-sdk-go-v3/services/css/v2"
)

func main() {
	credentials, err := basic.NewCredentialsBuilder().
		WithAk(os.Getenv("CSS_AK")).WithSk(os.Getenv("CSS_SK")).WithProjectId(os.Getenv("CSS_PROJECT_ID")).SafeBuild()
	must(err)
	client, err := css.CssClientBuilder().WithEndpoints([]string{os.Getenv("CSS_URL")}).WithCredential(credentials).
		WithHttpConfig(config.DefaultHttpConfig().WithTimeout(10 * time.Minute)).SafeBuild()
	must(err)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name string
		var request json.RawMessage
		must(json.Unmarshal(lines.Bytes(), &[]any{&name, &request}))
		method := reflect.ValueOf(css.NewCssClient(client)).MethodByName(name)
		if name == "RestartCluster" { // only this version can name nodes
			method = reflect.ValueOf(css2.NewCssClient(client)).MethodByName(name)
		}
		answer, err := json.Marshal(call(method, request))
		must(err)
		fmt.Printf("answer %s\n", answer)
	}
}

func call(method reflect.Value, text json.RawMessage) any {
	request := reflect.New(method.Type().In(0).Elem())
	must(json.Unmarshal(text, request.Interface()))
	results := method.Call([]reflect.Value{request})
	if results[1].IsNil() {
		return results[0].Interface()
	}
	err := results[1].Interface().(error)
	var refused *sdkerr.ServiceResponseError
	if !errors.As(err, &refused) {
		must(err)
	}
	return map[string]any{"refused": []any{refused.StatusCode, refused.ErrorCode, refused.ErrorMessage}}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
