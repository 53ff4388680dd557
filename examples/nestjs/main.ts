// A web application whose requests add jobs.

import "./tracing";

import { Body, Controller, Inject, Module, Post } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";

import { Tasks } from "./tasks";

@Controller("signups")
class Signups {
  constructor(@Inject(Tasks) private readonly tasks: Tasks) {}

  @Post()
  async create(@Body("email") email: string): Promise<{ job: string }> {
    return { job: (await this.tasks.welcome.add(email)).id };
  }
}

@Module({ controllers: [Signups], providers: [Tasks] })
class AppModule {}

void NestFactory.create(AppModule).then((web) => web.enableShutdownHooks().listen(process.env.PORT ?? 3000, "127.0.0.1"));
