"""Asks services all the time: client.py FOLDER NAME=PORT ...

Each answer that differs from the one before is appended to FOLDER/NAME.answers; "down" is a failed request.
"""

import http.client
import sys
import time

folder, *services = sys.argv[1:]
last_answers = {}


def ask(port):
    connection = http.client.HTTPConnection("127.0.0.1", int(port))
    try:
        connection.request("GET", "/", headers={"Host": "example.com"})
        response = connection.getresponse()
        return response.read().decode().strip() if response.status == 200 else "down"
    except (OSError, http.client.HTTPException):
        return "down"
    finally:
        connection.close()


while True:
    for name, port in (service.split("=") for service in services):
        answer = ask(port)
        if answer != last_answers.get(name):
            last_answers[name] = answer
            with open(f"{folder}/{name}.answers", "a") as file:
                print(answer, file=file)
    time.sleep(0.25)
