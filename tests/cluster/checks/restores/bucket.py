"""bucket.py ENDPOINT ACCESS-KEY SECRET-KEY OPERATION [ARGUMENTS]: calls S3 for the bucket "site" with boto3, and prints the answer.

The arguments and the answer are JSON.
"""

import json
import sys

import boto3

endpoint, access_key, secret_key, operation, *arguments = sys.argv[1:]
client = boto3.client(
    "s3",
    endpoint_url=f"http://{endpoint}",
    region_name="us-east-1",
    aws_access_key_id=access_key,
    aws_secret_access_key=secret_key,
)
answer = getattr(client, operation)(Bucket="site", **json.loads(arguments[0] if arguments else "{}"))
print(json.dumps(answer, default=str))
